package security

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/locktest"
)

// startPlainEtcd starts one etcd without anything that a member adds, and returns its endpoints.
func startPlainEtcd(t *testing.T) []string {
	t.Helper()
	cfg := embed.NewConfig()
	cfg.Dir = t.TempDir()
	cfg.UnsafeNoFsync = true
	cfg.BcryptCost = 4
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.ListenPeerUrls = nil
	cfg.EnableGRPCGateway = false

	etcd, err := embed.StartEtcd(cfg)
	must(t, "start etcd", err)
	t.Cleanup(etcd.Close)
	<-etcd.Server.ReadyNotify()
	return []string{etcd.Clients[0].Addr().String()}
}

// A plain etcd checks a user against every key of a lease for each put, so only there do sessions stay small.
func TestSessionsOfAUserStaySmallOnAPlainEtcd(t *testing.T) {
	t.Parallel()
	wantSessions := func(what string, cfg client.Config, want int) {
		cfg.RequestTimeout = testTimeout
		c := locktest.NewClient(t, cfg)
		defer c.Close()

		sizes := map[int64]int{}
		for i := range 101 {
			sizes[locktest.MustLock(t, c, fmt.Sprintf("orders/%s/%d", what, i)).Claim().Lease]++
		}
		if len(sizes) != want {
			t.Errorf("%s: got sessions with %v locks, want %d sessions", what, sizes, want)
		}
	}

	plain := startPlainEtcd(t)
	wantSessions("plain, open", client.Config{Endpoints: plain}, 1)

	enableAuth(t, locktest.NewClient(t, client.Config{Endpoints: plain}).Etcd(), "clerk", true)
	wantSessions("plain, password", client.Config{Endpoints: plain, Username: "clerk", Password: "clerk"}, 3)

	members := startWithLogins(t, 1, 0).Endpoints()
	wantSessions("member, password", client.Config{Endpoints: members, Username: "clerk", Password: "clerk"}, 1)
}

// Nothing would ever remove them.
func TestPlainEtcdRefusesRequestIDs(t *testing.T) {
	t.Parallel()
	c := locktest.NewClient(t, client.Config{Endpoints: startPlainEtcd(t), RequestTimeout: testTimeout})
	req := kv.Request{ID: "id", Lock: "a", Remember: time.Hour}

	for _, lock := range []string{"without a fence", "with a fence"} {
		_, err := c.UpdateOnce(t.Context(), []string{"a"}, req, func(context.Context, kv.Txs) ([]byte, error) {
			t.Errorf("%s: the function ran", lock)
			return nil, nil
		})
		if !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("%s: got %v, want ErrUnsupported", lock, err)
		}
		must(t, "update without an ID", c.Update(t.Context(), "a", func(_ context.Context, tx kv.Tx) error { return tx.Put("k", nil) }))
	}
}
