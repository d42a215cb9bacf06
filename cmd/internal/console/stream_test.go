package console

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// When their logins expire in an outage, viewers wait for each other's turns at the cache, each of which takes many seconds.
func TestPageThatWaitsIsMarkedAsOld(t *testing.T) {
	for _, test := range []struct {
		outage bool
		waits  time.Duration
		want   bool
	}{
		{false, 4 * time.Second, false},
		{false, 7 * time.Second, true},
		{true, 12 * time.Second, false},
		{true, 20 * time.Second, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := &Console{}
			ctx, cancel := context.WithTimeout(t.Context(), test.waits)
			defer cancel()
			v := &viewer{Request: httptest.NewRequestWithContext(ctx, "GET", Path, nil), prefixes: []string{""}, stream: true}
			v.health.outage = test.outage
			c.cacheFor(v.prefixes).busy <- struct{}{}

			w := httptest.NewRecorder()
			c.stream(w, v, c.locksPage)
			if got := strings.Contains(w.Body.String(), "event: stalled"); got != test.want {
				t.Errorf("%+v: got a stalled page: %v", test, got)
			}
		})
	}
}
