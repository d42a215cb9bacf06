package console

import (
	"bufio"
	"cmp"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A lock's page shows the head of its queue, and more on request.
func TestLongQueue(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	for range shownClaims + 3 {
		putClaim(t, etcd, s.space.Queue("a"), "ann", 0)
	}
	const row = `<tr id="claim-`
	if n := strings.Count(await(t, s, "/lock?name=a", "Show 3 more"), row); n != shownClaims {
		t.Errorf("got %d claims, want %d", n, shownClaims)
	}
	if n := strings.Count(await(t, s, "/lock?name=a&all=1", "Show fewer"), row); n != shownClaims+3 {
		t.Errorf("the full page has %d claims, want %d", n, shownClaims+3)
	}
}

// A lock has been held since its grant, however old its claim says it is. Its page keeps updating
// while nothing is written.
func TestHeldSinceTheGrant(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	putClaim(t, cluster.Client(t), s.space.Queue("a"), "ann", 3*time.Hour)
	server := httptest.NewServer(s)
	defer server.Close()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL+"/console/lock?name=a", nil)
	require.NoError(t, err)
	r.Header.Set("Accept", "text/event-stream")
	resp, err := server.Client().Do(r)
	require.NoError(t, err)
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	for pages := 0; pages < 3; {
		if !lines.Scan() {
			t.Fatalf("the stream ended after %d pages: %v", pages, lines.Err())
		}
		if line := lines.Text(); strings.Contains(line, " for 3 h") {
			t.Fatalf("got %s, want the time since the grant", line)
		} else if strings.Contains(line, "has held it") {
			pages++
		}
	}
}

// Nothing runs before the first viewer comes, or after the last one has been gone for a while.
func TestIdleConsole(t *testing.T) {
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	if n := len(s.caches); n != 0 {
		t.Errorf("got %d caches before the first page, want none", n)
	}
	await(t, s, "", "Nothing is locked")
	s.cacheFor([]string{""}).idle.Reset(0)
	await(t, s, "", "Nothing is locked")
}

// What the history does not say is not made up.
func TestGaps(t *testing.T) {
	now := time.Date(2026, 12, 25, 14, 30, 0, 0, time.UTC)
	minute := func(m time.Duration) time.Time { return now.Add((m - 30) * time.Minute) }
	read := &past{at: now, Result: history.Result{
		Since: minute(1),
		Events: []history.Event{
			{Time: minute(5), Kind: history.Acquired, Lock: "a", Token: 5, Owner: "ann"},
			{Time: minute(20), Kind: history.Released, Lock: "a", Token: 7, Owner: "ben", Late: true},
		},
		Gaps:       []history.Event{{To: minute(1)}, {From: minute(10), To: minute(15)}},
		Unanswered: []string{"m2"},
	}}
	s := &snapshot{at: now, read: now}
	p := &lockPage{lock: s.find("a", false)}
	p.listEvents(read)

	var got []string
	for _, row := range p.Events.Rows {
		got = append(got, cmp.Or(row.Time, row.Detail))
	}
	want := []string{
		"14:20:00 or earlier", "Gap: nothing is recorded from 14:10:00 to 14:15:00.", "14:05:00", "Nothing is recorded before 14:01:00.",
	}
	if !slices.Equal(got, want) || !strings.HasPrefix(p.Events.Fault, "m2 did not answer") {
		t.Errorf("got %q and %q, want %q and that m2 did not answer", got, p.Events.Fault, want)
	}
}

func TestLateGrantGivesALowerBound(t *testing.T) {
	now := time.Now()
	acquired := now.Add(-2 * time.Minute)
	want := "at least " + longDuration(2*time.Minute)
	read := &past{Result: history.Result{Holders: []history.Event{{Kind: history.Held, Token: 5, Acquired: acquired, AcquiredLate: true}}}}
	if got := read.heldSoFar(5, now); got != want {
		t.Errorf("a holder: got %q, want %q", got, want)
	}
	end := history.Event{Time: now, Kind: history.Released, Acquired: acquired, AcquiredLate: true}
	if got := rowOf(end, now).Detail; got != "held for "+want {
		t.Errorf("a release: got %q, want %q", got, "held for "+want)
	}
}

func TestHoldersOfAMomentSortByNumber(t *testing.T) {
	moment := &past{Result: history.Result{Holders: []history.Event{{Lock: "shard/1"}, {Lock: "shard/10"}, {Lock: "shard/2"}}}}
	var page historyPage
	page.describeMoment(moment, history.Query{Until: time.Now()}, time.Now())
	var got []string
	for _, row := range page.Held.Rows {
		got = append(got, row.Lock.Name)
	}
	if want := []string{"shard/1", "shard/2", "shard/10"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHistoryPageRefusesNonsense(t *testing.T) {
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	await(t, s, "/history?at=yesterday", "Pick a moment in the past")
	await(t, s, "/history?at=9999-01-01T00:00", "Pick a moment in the past")
	await(t, s, "/history?of=a//b", "is empty")
	await(t, s, "/history?cursor=x", "This address is not valid")
}
