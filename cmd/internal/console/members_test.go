package console

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// A login by certificate is valid only at the member that checked the certificate. The console still
// knows which member leads, but does not count the other members as available.
func TestSurveyWithACertificate(t *testing.T) {
	c := clustertest.Start(t, 3)
	follower := (c.Leader(t.Context()) + 1) % 3
	s := newConsole(t, client.Config{Endpoints: []string{c.Endpoint(follower)}})
	ctx := hooks.Of(c.Members[follower]).OnBehalf(t.Context(), &x509.Certificate{})

	roles := map[string]int{}
	members := require.Must(survey(ctx, s.admin, nil))(t)
	for i, m := range members {
		roles[m.Role()]++
		if m.Reachable != (i == follower) {
			t.Errorf("%s was asked: %v, want only m%d", m.Name, m.Reachable, follower)
		}
	}
	if roles["Leader"] != 1 || roles["Follower"] != 1 || roles["Unknown"] != 1 {
		t.Errorf("got %v, want a leader, a follower and a member whose role is unknown", roles)
	}

	f := newFrame(httptest.NewRequest("GET", Path, nil), &snapshot{members: members})
	if f.Up != 1 || f.Unasked != 2 || f.Silent != 0 {
		t.Errorf("got %+v, want one member up and two unknown", f)
	}

	require.NoError(t, newClusterPage(nil, &snapshot{members: members}, &f))
	if p := f.Page.(*clusterPage); !strings.Contains(p.Subline, "not known") || strings.Contains(p.Tolerance, "losing") {
		t.Errorf("got %q and %q, want that the others' state is not known", p.Subline, p.Tolerance)
	}

	members[(follower+1)%3].Up = false
	if got := tolerance(members); !strings.Contains(got, "losing one more member would stop") {
		t.Errorf("with one member down: got %q, want a warning", got)
	}

	var body strings.Builder
	f = newFrame(httptest.NewRequest("GET", Path, nil), &snapshot{members: members})
	require.NoError(t, templates().ExecuteTemplate(&body, "body", f))
	if want := "1 responding, 1 unknown, 1 unreachable"; !strings.Contains(body.String(), want) {
		t.Errorf("with one member down: got %s, want %q", &body, want)
	}
}

// Members in containers advertise names that the console cannot resolve. If such a member is not among the
// endpoints, it is reported as unreachable rather than down.
func TestMembersWithHiddenAddresses(t *testing.T) {
	var endpoints [3]string
	clustertest.StartConfig(t, clustertest.Config{Edit: func(i int, cfg *cluster.Config) {
		endpoints[i] = cfg.ListenClient[0]
		cfg.AdvertiseClient = []string{fmt.Sprintf("m%d..invalid:2379", i)} // no DNS server is asked
	}})
	s := newConsole(t, client.Config{Endpoints: endpoints[:2]})

	var found []problem
	require.Eventually(t, time.Minute, 10*time.Millisecond, "two members have answered", func() bool {
		found = problems(&snapshot{members: require.Must(survey(t.Context(), s.admin, nil))(t)})
		return len(found) == 1
	})
	if text := fmt.Sprint(found); !strings.Contains(text, "m2 cannot be reached from here") || strings.Contains(text, "replace") {
		t.Errorf("got %s, want m2 out of reach, and no advice to replace it", text)
	}

	// A member's own console has no --endpoints, so the advice must name the command that does.
	if text := fmt.Sprint(found); strings.Count(text, "--endpoints") != strings.Count(text, "fencelock console --endpoints") {
		t.Errorf("got %s, want --endpoints only as a flag of fencelock console", text)
	}
	awaitPage(t, s, "/cluster", "Assume that losing one more would stop the cluster.")
}

// A member can be replaced only while there is a quorum.
func TestAdviceAboutMembers(t *testing.T) {
	down := member{State: admin.State{Member: admin.Member{Name: "m2"}, Err: syscall.ECONNREFUSED}}
	leader := member{Up: true, State: admin.State{Reachable: true, Leader: true, LeaderID: 1}}
	follower := member{Up: true, State: admin.State{Reachable: true, LeaderID: 1}}
	alone := member{Up: true, State: admin.State{Reachable: true}}

	for _, c := range []struct {
		outage  bool
		members []member
		summary string
		replace bool
	}{
		{false, []member{leader, follower, down}, "is down", true},
		{false, []member{leader, down, down}, "is down", false},
		{false, []member{leader, follower, alone}, "has no leader", false},
		{true, []member{alone, down, down}, "No quorum: 1 of 3 members is responding", false},
		{true, []member{alone, {}, {}}, "No quorum here", false},
		{true, []member{alone, alone, down}, "No quorum: the members have no leader", false},
		{true, []member{leader, follower, down}, "This console cannot read the locks", false},
		{true, []member{follower, {}, {}}, "This console cannot read the locks", false},
		{true, []member{alone, {Up: true}, {Up: true}}, "This console cannot read the locks", false},
		{true, []member{down, down, down}, "No member is responding", false},
	} {
		list := problems(&snapshot{outage: c.outage, members: c.members})
		if !strings.Contains(list[0].Summary, c.summary) || strings.Contains(fmt.Sprint(list), "member replace") != c.replace {
			t.Errorf("got %v, want %q, and advice to replace: %v", list, c.summary, c.replace)
		}
	}

	if got, want := tolerance([]member{leader, down, down}), "may have just lost its quorum"; !strings.Contains(got, want) {
		t.Errorf("before the outage is noticed: got %q, want %q", got, want)
	}
}

func TestPagesNameTheCluster(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	list, err := cluster.Client(t).MemberList(t.Context())
	require.NoError(t, err)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})

	for _, page := range []string{"", "/lock?name=a", "/history", "/cluster"} {
		awaitPage(t, s, page, fmt.Sprintf(">Cluster %x: %s<", list.Header.ClusterId, list.Members[0].Name))
	}
}

// Each page shows the members as they answer its own login, whoever has asked them last.
func TestLoginsShareNoSurvey(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	s := newConsole(t, client.Config{Endpoints: c.Endpoints()[:1]})
	certified := hooks.Of(c.Members[0]).OnBehalf(t.Context(), &x509.Certificate{})
	pageFor := func(ctx context.Context) string {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", Path+"/cluster", nil))
		return w.Body.String()
	}

	require.Eventually(t, time.Minute, 50*time.Millisecond, "both viewers get their own pages", func() bool {
		limited, full := pageFor(certified), pageFor(t.Context())
		if strings.Contains(limited, "3 of 3") || strings.Contains(full, "with a certificate") {
			t.Fatalf("a viewer got the other's survey; with a certificate: %s\nwithout: %s", limited, full)
		}
		return strings.Contains(limited, "1 responding, 2 unknown") && strings.Contains(full, "3 of 3 responding")
	})
}

func TestTokensShareNoSurvey(t *testing.T) {
	c := &Console{}
	cacheFor := func(token string) *surveyCache {
		return c.surveyCacheFor(outgoing.WithCaller(t.Context(), outgoing.Caller{Token: token}))
	}
	if first, other, again := cacheFor("a"), cacheFor("b"), cacheFor("a"); first == other || first != again {
		t.Errorf("got the caches %p, %p and %p for the tokens a, b and a, want one for each token", first, other, again)
	}
}
