package client_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/client/hold"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// With TEST_SECURED=true, the clients that the helpers build use TLS, and have no rights beyond their prefixes.
func TestSecuredClientsAreRestricted(t *testing.T) {
	t.Setenv("TEST_SECURED", "true")
	cluster := startMember(t)

	for helper, c := range map[string]*client.Client{
		"newClient":   newClient(t, cluster, "a"),
		"dial":        dial(t, cluster.Endpoints()),
		"dialThrough": dialThrough(t, new(grpcfault.Injector), cluster),
	} {
		t.Run(helper, func(t *testing.T) {
			ctx := bounded(t)
			mustUnlock(t, mustLock(t, c, "orders"))

			var member peer.Peer
			members := pb.NewClusterClient(c.Etcd().ActiveConnection())
			require.Must(members.MemberList(ctx, &pb.MemberListRequest{}, grpc.Peer(&member)))(t)
			if _, ok := member.AuthInfo.(credentials.TLSInfo); !ok {
				t.Errorf("got a connection with %T, want TLS", member.AuthInfo)
			}

			denied := rpctypes.ErrPermissionDenied
			wantError(t, "a lock beyond the prefixes", errOf(c.Lock(ctx, "2/"+helper)), denied)
			wantError(t, "a list of all locks", errOf(collectLocks(c.List(ctx, ""))), denied)
			wantError(t, "a put beyond the namespace", errOf(c.Etcd().Put(ctx, "orders", "")), denied)
			wantError(t, "a list of the users", errOf(c.Etcd().UserList(ctx)), denied)
		})
	}
}

// firstError returns the error with which a sequence begins, if any.
func firstError[T any](sequence iter.Seq2[T, error]) error {
	for _, err := range sequence {
		return err
	}
	return nil
}

// The user logs in with a certificate.
func TestDenialNamesTheUserAndThePrefix(t *testing.T) {
	t.Setenv("TEST_SECURED", "true")
	cluster := startMember(t)
	c, ctx := newClient(t, cluster, "a"), bounded(t)
	const name = "2/a"
	foreign := mustLock(t, newRootClient(t, cluster, "root"), name)
	seq := foreign.Sequencer()
	records := require.Must(c.KV(seq))(t)
	read := func(_ context.Context, tx kv.Tx) error { return errOf(tx.Get("k")) }
	write := func(_ context.Context, tx kv.Tx) error { return tx.Put("k", nil) }

	refusals := map[string]error{"Update as a session's first call": c.Update(ctx, name, read)}
	mustUnlock(t, mustLock(t, c, "orders"))
	maps.Copy(refusals, map[string]error{
		"Lock":             errOf(c.Lock(ctx, name)),
		"TryLock":          errOf(c.TryLock(ctx, name)),
		"AcquireShared":    errOf(c.AcquireShared(ctx, name, client.Options{})),
		"AcquireAll":       errOf(c.AcquireAll(ctx, []string{"orders", name}, client.Options{})),
		"Semaphore":        errOf(c.Semaphore(name, 2).Acquire(ctx, client.Options{})),
		"Update":           c.Update(ctx, name, read),
		"a blind Update":   c.Update(ctx, name, write),
		"Get":              errOf(records.Get(ctx, "k")),
		"Put":              errOf(records.Put(ctx, "k", nil)),
		"Scan":             firstError(records.Scan(ctx, "", "")),
		"Check":            c.Check(ctx, seq),
		"Peek":             errOf(c.Peek(ctx, name, "k")),
		"PeekAll":          firstError(c.PeekAll(ctx, "2/")),
		"Inspect":          errOf(c.Inspect(ctx, name)),
		"InspectSemaphore": errOf(c.InspectSemaphore(ctx, name)),
		"List":             firstError(c.List(ctx, "2/")),
		"Holders":          errOf(c.Holders(ctx, name)),
		"WatchHolders":     firstError(c.WatchHolders(ctx, name)),
		"Break":            c.Break(ctx, foreign.Claim(), ""),
		"hold.Acquire":     errOf(hold.Acquire(ctx, c, hold.Request{Name: name, TTL: time.Minute})),
		"hold.Renew":       errOf(hold.Renew(ctx, c, seq, 0)),
		"hold.Release":     hold.Release(ctx, c, seq),
		"history.Read":     errOf(history.Read(ctx, c, history.Query{Name: name})),
		"history.Follow":   firstError(history.Follow(ctx, c, history.Query{Prefix: "2/"})),
	})

	for call, err := range refusals {
		text := fmt.Sprint(err)
		if !errors.Is(err, rpctypes.ErrPermissionDenied) || !strings.Contains(text, `user "service"`) ||
			strings.Count(text, `prefix "2/"`) != 1 {
			t.Errorf("%s: got %v, want a denial with the user, and the prefix once", call, err)
		}
	}
}
