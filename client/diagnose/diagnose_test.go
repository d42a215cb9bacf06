package diagnose

import (
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/keys"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A session that renews its lease has at least two thirds of its TTL left.
func TestDiagnoseOfAHolder(t *testing.T) {
	for _, c := range []struct {
		left, ttl int64
		want      string
	}{
		{15, 15, "is renewing its session"},
		{9, 15, "is renewing its session"}, // etcd rounds 9.99 s down
		{8, 15, "has not renewed its session for about 7 s"},
		{7, 15, "has not renewed its session for about 8 s"},
		{1, 2, "is renewing its session"},
		{20, 60, "has not renewed its session for about 40 s"},
	} {
		ann, ben := client.Claim{ClaimValue: keys.ClaimValue{Owner: "ann"}, Lease: 1}, client.Claim{Lease: 2}
		r := Report{LockInfo: client.LockInfo{Holders: []client.Claim{ann}, Waiters: []client.Claim{ben}}, Sessions: map[int64]Session{1: {Alive, c.left, c.ttl}}}
		r.lookAtClaims()
		if got := strings.Join(r.Findings, "; "); !strings.Contains(got, "ann "+c.want) {
			t.Errorf("%d s of %d s left: %q, want %q", c.left, c.ttl, got, c.want)
		}
	}
}
