package console

import (
	"context"
	"fmt"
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

func TestOneSlowReadIsNoCost(t *testing.T) {
	var meter costMeter
	var got []time.Duration
	for _, took := range []time.Duration{1, 900, 1, 900, 800, 1} {
		got = append(got, meter.measure(took))
	}
	if want := []time.Duration{0, 1, 1, 1, 800, 1}; !slices.Equal(got, want) {
		t.Errorf("got %d, want %d", got, want)
	}
}

// However long the locks and the history may be reused, a page notices a member that has failed, and reads the history again.
func TestMembersAreSurveyedWhileLocksAreCached(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	later := time.Now().Add(time.Hour)

	v := &viewer{Request: httptest.NewRequestWithContext(t.Context(), "GET", Path, nil), prefixes: []string{""}, stream: true}
	before := &snapshot{at: time.Now(), expires: later, members: make([]member, 3)}
	c.cacheFor(v.prefixes).latest.Store(before)
	v.health = before.health()
	v.period = cachedHistory{err: context.DeadlineExceeded, expires: later}

	require.Eventually(t, require.Timeout, 50*time.Millisecond, "the page shows the member and the history", func() bool {
		html, next, err := c.render(v, c.historyPage, "body")
		require.NoError(t, err)
		if pause := time.Until(next); pause > maxAge {
			t.Fatalf("got a pause of %v, want the next survey", pause)
		}
		return strings.Contains(string(html), "1 of 1 responding") && strings.Contains(string(html), "No breaks")
	})
}

func TestHistoryNamesItsSubject(t *testing.T) {
	all, some := []string{""}, []string{"a/eu/", "a/us/", "b/"}
	many := []string{"a/1/", "a/2/", "a/3/", "a/4/", "a/5/", "a/6/", "b/"}
	for _, c := range []struct {
		of       string
		readable []string
		want     string
	}{
		{"", all, ""},
		{"a", all, " for the lock a"},
		{"a/", all, " under a/"},
		{"", some, " under a/eu/, a/us/ and b/"},
		{"a", some, " under a/eu/ and a/us/"},
		{"a/", some, " under a/eu/ and a/us/"},
		{"b", some, " under b/"},
		{"b/1", some, " for the lock b/1"},
		{"c/", some, " under c/"}, // the members refuse it
		{"", many, " under your 7 prefixes"},
		{"a", many, " under your 6 prefixes in a/"},
	} {
		p := historyPage{Of: c.of}
		p.chooseSubject(c.readable)
		if got := p.subject(); got != c.want {
			t.Errorf("%q for a viewer of %q: got %q, want %q", c.of, c.readable, got, c.want)
		}
	}
}

// The pages of a history of several prefixes have every event once, and in order, however busy each prefix is.
func TestPagesOfSeveralPrefixes(t *testing.T) {
	t.Parallel()
	c := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	var want []string
	for i, prefix := range "abaaaaabxbbbbbcaaabc" {
		name := fmt.Sprintf("%c/%d", prefix, i)
		require.Must(c.client.Lock(t.Context(), name))(t)
		if prefix != 'x' {
			want = append(want, name)
		}
	}
	awaitPage(t, c, "/history?of=c/19", `class="acquired"`)

	var got []string
	q := history.Query{Limit: 6, Brief: true}
	for range want {
		var h cachedHistory
		c.readHistory(t.Context(), &h, q, require.Timeout, "a/", "b/", "c/")
		require.NoError(t, h.err)
		for _, e := range slices.Backward(h.Events) {
			got = slices.Insert(got, 0, e.Lock)
		}

		q.Cursor = h.Next
		if q.Cursor == "" {
			break
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
