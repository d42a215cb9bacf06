package console

import (
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A page that is loaded after an outage has ended shows the live state, even if no stream has taken a new snapshot.
func TestReloadAfterAnOutage(t *testing.T) {
	t.Parallel()
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	s.cacheFor([]string{""}).latest.Store(&snapshot{outage: true, at: time.Now().Add(time.Hour)}) // it never gets too old
	awaitPage(t, s, "", "Nothing is locked")
}

// A stream looks for the end of an outage right away, however long its page has waited for the members.
func TestStreamDoesNotPauseInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Console{}
		v := &viewer{Request: httptest.NewRequest("GET", Path, nil), prefixes: []string{""}, stream: true}
		now := time.Now()
		c.cacheFor(v.prefixes).latest.Store(&snapshot{outage: true, at: now, expires: now.Add(minAge)})
		c.surveyCacheFor(v.Context()).latest.Store(&surveyResult{outage: true, at: now})
		slowPage := func(*viewer, *snapshot, *frame) error {
			time.Sleep(requestTimeout)
			return nil
		}

		_, next, err := c.render(v, slowPage, "body")
		require.NoError(t, err)
		if pause := time.Until(next); pause > 0 {
			t.Errorf("got a pause of %v, want none", pause)
		}
	})
}
