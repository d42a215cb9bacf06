package diagnose

import (
	"strings"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A session that renews its lease has at least two thirds of its TTL left.
func TestFindingsAboutAHolder(t *testing.T) {
	for _, c := range []struct {
		left, ttl int64
		want      string
	}{
		{15, 15, "was last extended about 0 s ago"},
		{9, 15, "was last extended about 6 s ago"}, // etcd rounds 9.99 s down
		{8, 15, "has not renewed its session for about 7 s"},
		{7, 15, "has not renewed its session for about 8 s"},
		{1, 2, "was last extended about 1 s ago"},
		{270, 300, "was last extended about 30 s ago"}, // it may have been killed then
		{20, 60, "has not renewed its session for about 40 s"},
	} {
		r := newReport(lockOf("a", []int64{1}, []int64{2}))
		r.Holders[0].Session = Session{Alive, c.left, c.ttl}
		r.checkClaims(true)
		if got := strings.Join(r.Findings, "; "); !strings.Contains(got, "p1 "+c.want) || strings.Contains(got, "running") {
			t.Errorf("%d s of %d s left: %q, want %q", c.left, c.ttl, got, c.want)
		}
	}
}
