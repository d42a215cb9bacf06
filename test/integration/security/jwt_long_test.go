//go:build long

package security

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestHolderOutlastsItsJWTs(t *testing.T) {
	t.Parallel()
	const lifetime = 4 * time.Second
	c, platform := startWithIssuer(t, 3, nil)
	anybody := c.Client(t)
	enableAuth(t, anybody, workloadUser, false)

	current := platform.JWT(workload, 2*lifetime)
	cfg := client.Config{JWTFile: jwtFile(t, current), TTL: 8 * time.Second, RequestTimeout: testTimeout}
	holder, waiter := newClient(t, c, cfg), newClient(t, c, cfg)

	held, err := holder.Lock(stepContext(t), "orders/1")
	must(t, "lock", err)
	acquired := make(chan error, 1)
	go func() { acquired <- errOf(waiter.Lock(stepContext(t), "orders/1")) }()
	awaitWaiter(t, holder, "orders/1")
	before, err := holder.Inspect(stepContext(t), "orders/1")
	must(t, "inspect", err)

	renew := func() {
		current = platform.JWT(workload, lifetime)
		must(t, "renew the JWT", issuer.WriteFile(cfg.JWTFile, current))
	}
	// outlast renews the file, as a kubelet would, until the JWT that is in it now has expired.
	outlast := func() {
		t.Helper()
		old := current
		require.Eventually(t, testTimeout, 100*time.Millisecond, "the JWT expires", func() bool {
			renew()
			_, err := anybody.Authenticate(t.Context(), "", old)
			return err != nil && strings.Contains(err.Error(), "expired at")
		})
	}

	t.Log("the file is missing when its JWT expires, and comes back with a new key")
	must(t, "remove the file", os.Remove(cfg.JWTFile))
	awaitRefusal(t, anybody, current)
	platform.Rotate()
	renew()
	for i := range c.Members {
		must(t, "log in with the new key", errOf(c.MemberClient(t, i).Authenticate(stepContext(t), "", platform.JWT(workload, time.Hour))))
	}
	outlast()

	t.Log("the issuer hangs, and every member restarts")
	platform.Override(issuer.Hang)
	current = platform.JWT(workload, testTimeout)
	must(t, "renew the JWT", issuer.WriteFile(cfg.JWTFile, current))
	for i := range c.Members {
		c.Stop(i)
		c.Restart(i)
		must(t, "log in after a restart", errOf(c.MemberClient(t, i).Authenticate(stepContext(t), "", current)))
	}

	after, err := holder.Inspect(stepContext(t), "orders/1")
	must(t, "inspect", err)
	if len(after.Waiters) != 1 || after.Waiters[0].Token != before.Waiters[0].Token {
		t.Errorf("got the waiters %+v, want still %+v", after.Waiters, before.Waiters)
	}
	must(t, "unlock", held.Unlock(stepContext(t)))
	must(t, "the waiter's turn", <-acquired)
}
