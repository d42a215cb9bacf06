//go:build long

package security

import (
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// This follows "If a key has leaked" in docs/operations/security.md, for the worst case: all keys have leaked. Honest clients
// keep their locks. The thief has no access afterwards, although it has tried to keep a connection to every member.
func TestReplaceCA(t *testing.T) {
	t.Parallel()
	f := newCertDir(t, "root", "clerk")
	c := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) {
		cfg.ClientTLS, cfg.PeerTLS = f.member(), f.peer()
		cfg.AuthTokens = cluster.AuthTokens{KeyFile: f.path("jwt.key"), TTL: time.Hour}
	}})
	enableAuth(t, newClient(t, c, client.Config{TLSFiles: f.client("root")}).Etcd(), "clerk", true)

	withPassword := asClerk()
	withPassword.TLSFiles = f.client("clerk")
	var held []*client.Lock
	for name, cfg := range map[string]client.Config{"orders/certificate": {TLSFiles: f.client("clerk")}, "orders/password": withPassword} {
		l, err := newClient(t, c, cfg).Lock(stepContext(t), name)
		must(t, "lock", err)
		held = append(held, l)
	}

	leakedRoot, leakedPeer := f.pair(t, "root"), f.pair(t, "127.0.0.1-peer")
	peerURL := func(i int) string { return "https://" + c.Config(i).ListenPeer[0] + "/version" }
	rollingRestart := func() {
		for i := range c.Members {
			c.Stop(i)
			c.Restart(i)
			for _, l := range held {
				must(t, "write under a held lock", errOf(l.KV().Put(stepContext(t), "k", []byte("v"))))
			}
		}
	}

	fresh := newCertDir(t, "root", "clerk") // step 1
	install := func(names ...string) {
		for _, name := range names {
			replaceFile(t, f.path(name), require.File(t, fresh.path(name)))
		}
	}

	for _, ca := range []string{"ca.pem", "peer-ca.pem"} { // step 2
		replaceFile(t, f.path(ca), require.File(t, f.path(ca))+require.File(t, fresh.path(ca)))
	}
	rollingRestart()

	var attempts []func() error
	for i, endpoint := range c.Endpoints() {
		kept := dial(t, endpoint, leakedRoot)
		must(t, "the thief adds a user", addUser(t, kept, "early at "+endpoint))
		attempts = append(attempts, func() error { return addUser(t, kept, "late at "+endpoint) })
		if !answers(t, peerURL(i), leakedPeer) {
			t.Fatal("the peer port refuses the old certificate too early")
		}
	}

	for _, name := range []string{"127.0.0.1", "127.0.0.1-peer", "root", "clerk"} { // step 3
		install(name+".key", name+".pem")
	}
	install("ca.pem", "peer-ca.pem", "jwt.key") // step 4
	rollingRestart()                            // step 5

	for i, attempt := range attempts {
		if err := attempt(); status.Code(err) != codes.Unavailable {
			t.Errorf("member %d, root's leaked certificate: got %v, want no connection", i, err)
		}
		if answers(t, peerURL(i), leakedPeer) {
			t.Errorf("member %d accepts the leaked certificate of a peer", i)
		}
	}

	for _, l := range held {
		must(t, "unlock", l.Unlock(stepContext(t)))
	}
}
