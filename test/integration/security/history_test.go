package security

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// wantUsers waits until the history has as many holders and events as want, and compares their kinds and users.
func wantUsers(t *testing.T, c *client.Client, q history.Query, want ...string) {
	t.Helper()
	var got []string
	require.Eventually(t, testTimeout, 20*time.Millisecond, fmt.Sprintf("the events %q", want), func() bool {
		h, err := history.Read(stepContext(t), c, q)
		must(t, "read the history", err)
		got = nil
		for _, e := range slices.Concat(h.Holders, h.Events) {
			got = append(got, strings.TrimSpace(string(e.Kind)+" "+e.User))
		}
		return len(got) >= len(want)
	})

	if !slices.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", q.Name, got, want)
	}
}

func TestHistoryNamesUsers(t *testing.T) {
	t.Run("password", func(t *testing.T) {
		c := startWithLogins(t, 1, 0)
		checkUsersInHistory(t, newClient(t, c, asClerk()), newClient(t, c, client.Config{Username: "root", Password: "root"}))
	})

	t.Run("certificate", func(t *testing.T) {
		files := newCertDir(t, "root", "clerk")
		c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
			cfg.ClientTLS = files.member()
		}})
		root := newClient(t, c, client.Config{TLSFiles: files.client("root")})
		enableAuth(t, root.Etcd(), "clerk", false)
		checkUsersInHistory(t, newClient(t, c, client.Config{TLSFiles: files.client("clerk")}), root)

		// This is how a member's HTTP API acts for a caller with a certificate.
		ctx := hooks.Of(c.Members[0]).OnBehalf(stepContext(t), &x509.Certificate{Subject: pkix.Name{CommonName: "clerk"}})
		hold, err := remote.Acquire(ctx, core.Of(root), remote.Request{Name: "orders/http", TTL: time.Hour})
		must(t, "acquire", err)
		must(t, "release", remote.Release(ctx, core.Of(root), hold.ID))
		wantUsers(t, root, history.Query{Name: "orders/http"}, "acquired clerk", "released clerk")
	})
}

func checkUsersInHistory(t *testing.T, clerk, root *client.Client) {
	ctx := stepContext(t)
	unlock := func(l interface{ Unlock(context.Context) error }, err error) {
		must(t, "acquire", err)
		must(t, "unlock", l.Unlock(ctx))
	}

	unlock(clerk.Acquire(ctx, "orders/lock", client.Options{Labels: map[string]string{"user": "root"}}))
	unlock(clerk.AcquireShared(ctx, "orders/shared", client.Options{}))
	unlock(clerk.Semaphore("orders/permit", 2).Acquire(ctx, client.Options{}))
	unlock(clerk.AcquireAll(ctx, []string{"orders/one", "orders/two"}, client.Options{}))
	for _, name := range []string{"lock", "shared", "permit", "one", "two"} {
		wantUsers(t, root, history.Query{Name: "orders/" + name}, "acquired clerk", "released clerk")
	}

	// Another user moves a hold to a new lease, and releases it.
	hold, err := remote.Acquire(ctx, core.Of(clerk), remote.Request{Name: "orders/hold", TTL: time.Hour})
	must(t, "acquire", err)
	must(t, "renew", errOf(remote.Renew(ctx, core.Of(root), hold.ID, 2*time.Hour)))
	must(t, "lock", lockAndUnlock(t, clerk, "orders/later"))
	wantUsers(t, root, history.Query{Name: "orders/later"}, "acquired clerk", "released clerk")

	since := time.Now()
	must(t, "release", remote.Release(ctx, core.Of(root), hold.ID))
	wantUsers(t, root, history.Query{Name: "orders/hold"}, "acquired clerk", "released root")
	wantUsers(t, root, history.Query{Name: "orders/hold", Since: since}, "held clerk", "released root")
}

// If a user ends another user's claim, the history names the user who did it, or nobody. It cannot be tricked into naming the victim.
func TestHistoryBlamesNoOtherUser(t *testing.T) {
	c := startWithLogins(t, 1, 0)
	root := newClient(t, c, client.Config{Username: "root", Password: "root"})
	clerk := newClient(t, c, asClerk()).Etcd()
	ctx := stepContext(t)
	space, err := keys.NewSpace("")
	must(t, "namespace", err)
	keep := clientv3.WithIgnoreLease()

	for name, forgery := range map[string]struct {
		below, value string
		options      []clientv3.OpOption
		want         string
	}{
		"orders/seal":     {"", "NAME@root", []clientv3.OpOption{keep}, "released clerk"},
		"orders/no-lease": {"", "NAME@root", nil, "released"},
		"orders/user-key": {keys.SealUserSuffix, "NAME@root", []clientv3.OpOption{keep}, "released"},
	} {
		must(t, "acquire", errOf(remote.Acquire(ctx, core.Of(root), remote.Request{Name: name, TTL: time.Minute})))
		info, err := root.Inspect(ctx, name)
		must(t, "inspect", err)
		lease := info.Holders[0].Lease
		seal := space.Seal(keys.SealLocation(name, false), lease)
		release := clientv3.OpDelete(space.Queue(name), clientv3.WithPrefix())

		if errOf(clerk.Txn(ctx).Then(release, clientv3.OpPut(seal, "", keep, clientv3.WithIgnoreValue())).Commit()) == nil {
			t.Fatal("the clerk has released a hold with the seal as root has left it")
		}

		must(t, "put the key", errOf(clerk.Put(ctx, seal+forgery.below, "", clientv3.WithLease(clientv3.LeaseID(lease)))))
		forged := clientv3.OpPut(seal+forgery.below, forgery.value, forgery.options...)
		must(t, "release", errOf(clerk.Txn(ctx).Then(release, forged).Commit()))
		wantUsers(t, root, history.Query{Name: name}, "acquired root", forgery.want)
	}

	must(t, "put a claim without a lease", errOf(clerk.Put(ctx, space.Claim("orders/planted", 1, 1), `{"mode":"shared","user":"root"}`)))
	wantUsers(t, root, history.Query{Name: "orders/planted"}, "acquired")
}
