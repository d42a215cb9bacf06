package console

import (
	"crypto/x509"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
)

// The credentials of a viewer with a certificate stay with the member that has made them. The
// console still knows which members are up, and which one leads.
func TestSurveyWithACertificate(t *testing.T) {
	cluster := clustertest.Start(t, 3)
	follower := (cluster.Leader(t.Context()) + 1) % 3
	s := newConsole(t, client.Config{Endpoints: []string{cluster.Endpoint(follower)}})
	ctx := cluster.Members[follower].OnBehalf(t.Context(), &x509.Certificate{})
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
