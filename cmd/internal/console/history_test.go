package console

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/test/busy"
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
	if n := strings.Count(awaitPage(t, s, "/lock?name=a", "Show 3 more"), row); n != shownClaims {
		t.Errorf("got %d claims, want %d", n, shownClaims)
	}
	if n := strings.Count(awaitPage(t, s, "/lock?name=a&all=1", "Show fewer"), row); n != shownClaims+3 {
		t.Errorf("the full page has %d claims, want %d", n, shownClaims+3)
	}
}

// The time for which a lock has been held is counted from the grant, not from the request. The page keeps updating
// even if nothing is written.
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
	if n := len(s.caches.values()) + len(s.surveys.values()); n != 0 {
		t.Errorf("got %d caches before the first page, want none", n)
	}

	awaitPage(t, s, "", "Nothing is locked")
	s.caches.mu.Lock()
	for _, entry := range s.caches.entries {
		entry.idle.Reset(0)
	}
	s.caches.mu.Unlock()
	awaitPage(t, s, "", "Nothing is locked")
}

// Gaps in the history are shown as gaps, between the events that surround them.
func TestGaps(t *testing.T) {
	now := time.Date(2026, 12, 25, 14, 30, 0, 0, time.UTC)
	minute := func(m time.Duration) time.Time { return now.Add((m - 30) * time.Minute) }
	read := &cachedHistory{at: now, Result: history.Result{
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
	p.listEvents(read, read)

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

func TestBreakBeforeTheCompleteRecord(t *testing.T) {
	now := time.Date(2026, 12, 25, 14, 30, 0, 0, time.UTC)
	read := &cachedHistory{at: now, Result: history.Result{
		Events: []history.Event{{Time: now.Add(-2 * time.Hour), Kind: history.Broken, Lock: "a"}},
		Gaps:   []history.Event{{To: now.Add(-time.Hour)}},
	}}

	var p historyPage
	p.describePeriod(read, diagnose.UnusualKinds(), option{Name: "24 hours"}, now)
	const want = "No breaks, expiries or refused writes since 13:30:00. The record before that is incomplete, and has at least 1 break."
	if got := p.Headline + " " + p.Subline; got != want {
		t.Errorf("got %q, want %q", got, want)
	}

	rows := read.list(func(history.Event) bool { return true }, maxRows, now).Rows
	if len(rows) != 2 || rows[0].Detail != "The record is incomplete before 13:30:00." {
		t.Errorf("got %+v, want the beginning of the complete record, and then the break", rows)
	}
}

func TestLateGrantGivesALowerBound(t *testing.T) {
	now := time.Now()
	acquired := now.Add(-2 * time.Minute)
	want := "at least " + longDuration(2*time.Minute)
	holder := history.Event{Kind: history.Held, Token: 5, Acquired: acquired, AcquiredLate: true}
	read := &cachedHistory{Result: history.Result{Holders: []history.Event{holder}}}

	if got := read.heldSoFar(5, now); got != want {
		t.Errorf("a holder: got %q, want %q", got, want)
	}

	end := history.Event{Time: now, Kind: history.Released, Acquired: acquired, AcquiredLate: true}
	if got := rowOf(end, now).Detail; got != "held for "+want {
		t.Errorf("a release: got %q, want %q", got, "held for "+want)
	}
}

func TestHoldersOfAMomentSortByNumber(t *testing.T) {
	moment := &cachedHistory{Result: history.Result{Holders: []history.Event{{Lock: "shard/1"}, {Lock: "shard/10"}, {Lock: "shard/2"}}}}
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
	awaitPage(t, s, "/history?at=yesterday", "Pick a time in the past")
	awaitPage(t, s, "/history?at=9999-01-01T00:00", "Pick a time in the past")
	awaitPage(t, s, "/history?of=a//b", "is empty")
	awaitPage(t, s, "/history?cursor=x", "This URL is not valid")
}

func TestHistoryShowsLabels(t *testing.T) {
	t.Parallel()
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	held := require.Must(s.client.Acquire(t.Context(), "acct", client.Options{Labels: map[string]string{"ticket": "<INC-42>"}}))(t)
	require.NoError(t, held.Unlock(t.Context()))

	for _, page := range []string{"/history?of=acct", "/lock?name=acct"} {
		awaitPage(t, s, page, "labels: ticket=&lt;INC-42&gt;")
	}
}

// breakLock takes a lock and breaks it.
func breakLock(t *testing.T, c *client.Client, name string) {
	t.Helper()
	held, err := c.Lock(t.Context(), name)
	require.NoError(t, err)
	require.NoError(t, c.Break(t.Context(), client.Claim{Lock: name, Token: held.Token()}, "it hangs"))
}

// Thousands of newer events do not hide a break.
func TestHeadlineCountsTheWholePeriod(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})

	breakLock(t, s.client, "billing")
	for range maxRows/2 + 1 { // more events than the lock's own page reads
		held, err := s.client.Lock(t.Context(), "billing")
		require.NoError(t, err)
		require.NoError(t, held.Unlock(t.Context()))
	}
	busy.Locks(t, cluster.Client(t))

	page := awaitPage(t, s, "/history", "Earlier events")
	if want := "<h1>1 break in the last 24 hours."; !strings.Contains(page, want) {
		_, headline, _ := strings.Cut(page, "<h1>")
		t.Fatalf("got the headline %.150s, want %s", headline, want)
	}
	awaitPage(t, s, "/history", "This page goes back only to")
	awaitPage(t, s, "/history?show=breaks", "it hangs")
	awaitPage(t, s, "/history?show=breaks&of=busy/", "<h1>No breaks under busy/ in the last 24 hours.")

	page = awaitPage(t, s, "/lock?name=billing", "The latest events, back to")
	if !strings.Contains(page, "it hangs") {
		t.Errorf("the lock's page does not show its last break: %s", page)
	}
}

func TestHeadlineSaysWhatItCovers(t *testing.T) {
	now := time.Date(2026, 12, 25, 14, 30, 0, 0, time.UTC)
	earlier := now.Add(-time.Minute)
	timedOut := cachedHistory{err: context.DeadlineExceeded}
	const none = "No breaks, expiries or refused writes "
	expiries := []history.Event{{Kind: history.Expired}, {Kind: history.Expired}}
	recent := history.Result{Gaps: []history.Event{{To: earlier}}}
	withGap := history.Result{Gaps: []history.Event{{From: earlier}}}
	truncated := history.Result{Since: earlier, Events: expiries, Next: "more"}

	for want, read := range map[string]cachedHistory{
		none + "in the last hour.":                                     {at: now},
		none + "in the hour before 14:29:00.":                          {at: earlier},
		none + "since 14:29:00.":                                       {at: now, Result: recent},
		none + "recorded in the last hour, but the history has 1 gap.": {at: now, Result: withGap},
		"2 expiries since 14:29:00.":                                   {at: now, Result: truncated},
		"Events in the last hour could not be counted in time.":        timedOut,
		"Events in the last hour could not be counted.":                {err: errors.New("no permission")},
	} {
		var page historyPage
		page.describePeriod(&read, diagnose.UnusualKinds(), option{Name: "hour"}, now)
		if page.Headline != want {
			t.Errorf("got %q, want %q", page.Headline, want)
		}
	}
}

// A new member records old events while it catches up, so they may have happened before its history begins.
func TestHeadlineDoesNotDateLateEvents(t *testing.T) {
	now := time.Date(2026, 12, 25, 14, 30, 0, 0, time.UTC)
	read := &cachedHistory{at: now, Result: history.Result{
		Gaps:   []history.Event{{To: now}},
		Events: []history.Event{{Time: now, Kind: history.Broken, Late: true}},
	}}

	var page historyPage
	page.describePeriod(read, diagnose.UnusualKinds(), option{Name: "hour"}, now)
	const want = "1 break recorded since 14:30:00. Events that were recorded late may have happened earlier."
	if got := page.Headline + " " + page.Subline; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestUnreadableFileIsNoTimeout(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	awaitPage(t, s, "/history", "No breaks")

	// Not even root can read a directory as a file.
	require.NoError(t, os.Mkdir(filepath.Join(cluster.Config(0).DataDir, "history", "20200101T000000.000Z-0.jsonl"), 0o700))
	awaitPage(t, s, "/history", "The history could not be read: member m0 cannot read its history: ")
}

func TestRunIsListed(t *testing.T) {
	t.Parallel()
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})

	failure := errors.New("no paper")
	job := recipe.Job{Name: "report", Tick: time.Date(2026, 1, 5, 2, 0, 0, 0, time.UTC)}
	_, err := recipe.Once(t.Context(), s.client, job, func(context.Context, *client.Lock, time.Time) error { return failure })
	if !errors.Is(err, failure) {
		t.Fatalf("got %v, want %v", err, failure)
	}

	for _, path := range []string{"/history", "/lock?name=report"} {
		page := awaitPage(t, s, path, `<td class="kind">Ran`)
		if want := "tick 2026-01-05T02:00:00Z, failed: <q>no paper</q>"; !strings.Contains(page, want) {
			t.Errorf("%s does not say %q: %s", path, want, page)
		}
	}
}

func TestGrantIsOneRow(t *testing.T) {
	t.Parallel()
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	etcd := s.core.Conn.Etcd

	_, err := etcd.RoleAdd(t.Context(), "shop")
	require.NoError(t, err)
	for _, r := range s.space.Ranges("shop/") {
		_, err := etcd.RoleGrantPermission(t.Context(), "shop", r.From, r.To, clientv3.PermissionType(clientv3.PermRead))
		require.NoError(t, err)
	}

	page := awaitPage(t, s, "/history?show=admin", "access to the prefix &#34;shop/&#34;")
	if strings.Contains(page, "the keys from") || !strings.Contains(page, "<h1>2 administrative actions") {
		t.Errorf("got %s, want two actions and no ranges of keys", page)
	}
}

func TestRowsNameTheUser(t *testing.T) {
	for want, e := range map[string]history.Event{
		"acquired by user ann":         {Kind: history.Acquired, User: "ann"},
		"shared, acquired by user ann": {Kind: history.Held, Mode: "shared", User: "ann"},
		"released by user root":        {Kind: history.Released, User: "root"},
		"":                             {Kind: history.Acquired},
	} {
		if got := rowOf(e, time.Now()).Detail; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
