package diagnose

import (
	"testing"

	"github.com/fencelock/fencelock/internal/keys"
)

// Two processes each hold one lock, and have long waited for the other's. That is a deadlock only
// if the locks are ordinary ones.
func TestWaitersThatAreNormal(t *testing.T) {
	workers := lockOf("mail/workers", []int64{1, 2}, nil)
	workers.Holders[0].Candidate = true
	workers.Holders[0].Mode = string(keys.Shared)
	for _, c := range []struct {
		a, b string
		want Use
	}{
		{"leaders/a", "leaders/b", Election},
		{"mail/0", "mail/11", Partition},
		{"gpu/0.pool-0a1b2c3d", "cpu/0.pool-ffffffff", PoolLine},
		{"mail/a", "mail/b", ""},
		{"orders/0", "orders/1", ""},
	} {
		a := lockOf(c.a, []int64{1}, []int64{2})
		b := lockOf(c.b, []int64{2}, []int64{1})
		a.Holders[0].Candidate = c.want == Election
		b.Holders[0].Candidate = c.want == Election
		g := graphOf(a, b, workers)
		use, contended, why := g.UseOf(a), g.Contended(a), g.WhyStuck(t.Context(), a)
		if ordinary := c.want == ""; use != c.want || contended != ordinary || (why != "") != ordinary {
			t.Errorf("%s: got the use %q, contended %v, stuck %q; want %q", c.a, use, contended, why, c.want)
		}
		a.Holders[0].State = Ended
		if g.WhyStuck(t.Context(), a) == "" {
			t.Errorf("%s is not stuck behind a holder whose session has ended", c.a)
		}
	}
	if got := NewGraph().UseOf(workers); got != Workers {
		t.Errorf("got %q, want %q", got, Workers)
	}
}
