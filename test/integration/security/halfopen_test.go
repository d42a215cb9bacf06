//go:build long

package security

import (
	"fmt"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A proxy stops forwarding its open connections, but acknowledges their packets. New connections work. Holders with the
// default TTL keep their locks however they log in, and their clients go on working.
func TestAllConnectionsHalfOpen(t *testing.T) {
	t.Parallel()
	files := newCertDir(t, "root", "clerk")
	c, platform := startWithIssuer(t, 3, func(cfg *cluster.Config) {
		cfg.ClientTLS = files.member()
		cfg.ClientTLS.ClientCertAuth, cfg.ClientTLS.ClientCertOptional = false, true
	})
	root := newClient(t, c, client.Config{TLSFiles: files.client("root"), RequestTimeout: testTimeout})
	enableAuth(t, root.Etcd(), "clerk", true)
	must(t, "add the workload", errOf(root.Etcd().UserAdd(stepContext(t), workloadUser, "unused")))
	must(t, "grant it the role", errOf(root.Etcd().UserGrantRole(stepContext(t), workloadUser, "clerk")))

	var proxies []*netfault.Proxy
	var endpoints []string
	for i := range c.Endpoints() {
		proxy := netfault.New(t, c.Endpoint(i))
		proxies = append(proxies, proxy)
		endpoints = append(endpoints, proxy.Addr())
	}

	onlyCA := client.TLSFiles{CACert: files.path("ca.pem")}
	holders := map[*client.Client]*client.Lock{}
	for login, cfg := range map[string]client.Config{
		"password":    {TLSFiles: onlyCA, Username: "clerk", Password: "clerk"},
		"jwt":         {TLSFiles: onlyCA, JWTFile: jwtFile(t, platform.JWT(workload, time.Hour))},
		"certificate": {TLSFiles: files.client("clerk")},
	} {
		for _, n := range []int{1, 3} {
			cfg.Endpoints = endpoints[:n]
			cfg.RequestTimeout = testTimeout
			own := require.Must(client.New(cfg))(t)
			t.Cleanup(func() { _ = own.Close() })
			holders[own] = locktest.MustLock(t, own, fmt.Sprintf("orders/%s-%d", login, n))
		}
	}

	for _, proxy := range proxies {
		proxy.Forget()
	}

	// Only a renewal that was sent after the fault can move a deadline beyond this.
	renewed := time.Now().Add(lease.DefaultTTL * 9 / 10)
	for own, l := range holders {
		locktest.Eventually(t, "the lock is renewed or lost", func() bool {
			return l.Err() != nil || l.Deadline().After(renewed)
		})
		if err := l.Err(); err != nil {
			t.Errorf("%s: got %v, want it to be held", l.Name(), err)
			continue
		}

		must(t, "take another lock", lockAndUnlock(t, own, "orders/other"))
		locktest.MustUnlock(t, l)
	}
}
