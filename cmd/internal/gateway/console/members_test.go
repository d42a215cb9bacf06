package console

import (
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/test/require"
)

// The credentials of a viewer with a certificate stay with the member that has made them. The
// console still knows which members are up, and which one leads.
func TestSurveyWithACertificate(t *testing.T) {
	c := clustertest.Start(t, 3)
	follower := (c.Leader(t.Context()) + 1) % 3
	s := newConsole(t, client.Config{Endpoints: []string{c.Endpoint(follower)}})
	ctx := c.Members[follower].OnBehalf(t.Context(), &x509.Certificate{})
	roles := map[string]int{}
	for i, m := range survey(ctx, s.admin) {
		roles[m.Role()]++
		if m.Reachable != (i == follower) {
			t.Errorf("%s was asked: %v, want only m%d", m.Name, m.Reachable, follower)
		}
	}
	if roles["Leader"] != 1 || roles["Follower"] != 2 {
		t.Errorf("got %v, want a leader and two followers", roles)
	}
}

// Members in containers advertise names that the viewer cannot resolve. Those that no endpoint leads
// to are not known to be down.
func TestMembersWithHiddenAddresses(t *testing.T) {
	var endpoints [3]string
	clustertest.StartConfig(t, clustertest.Config{Edit: func(i int, cfg *cluster.Config) {
		endpoints[i] = cfg.ListenClient[0]
		cfg.AdvertiseClient = []string{fmt.Sprintf("m%d..invalid:2379", i)} // no DNS server is asked
	}})
	s := newConsole(t, client.Config{Endpoints: endpoints[:2]})
	var found []problem
	require.Eventually(t, time.Minute, 10*time.Millisecond, "two members have answered", func() bool {
		found = problems(&snapshot{samples: []sample{{members: survey(t.Context(), s.admin)}}})
		return len(found) == 1
	})
	if text := fmt.Sprint(found); !strings.Contains(text, "m2 cannot be reached from here") || strings.Contains(text, "replace") {
		t.Errorf("got %s, want m2 out of reach, and no advice to replace it", text)
	}
}
