package cluster_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// The client labels each lease and each write with a class, which says whether an overloaded member may refuse it.
func TestClientSaysTheClass(t *testing.T) {
	t.Parallel()
	endpoints := clustertest.Start(t, 1).Endpoints()
	t.Run("stream", func(t *testing.T) { checkClasses(t, endpoints, true) })
	t.Run("calls", func(t *testing.T) { checkClasses(t, endpoints, false) })
}

func checkClasses(t *testing.T, endpoints []string, onStream bool) {
	var mu sync.Mutex
	sent := map[string]bool{}
	record := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		md, _ := metadata.FromOutgoingContext(ctx)
		class := strings.Join(md.Get(keys.RequestClass), "+")
		if grpcfault.StreamedSheddable(ctx) {
			class = "new"
		} else if grpcfault.Streamed(ctx) {
			class = "urgent"
		}

		mu.Lock()
		if txn, ok := req.(*pb.TxnRequest); ok && grpcfault.Writes(txn) {
			sent[class+" write"] = true
		} else if _, ok := req.(*pb.LeaseGrantRequest); ok {
			sent[class+" lease"] = true
		}
		mu.Unlock()
		return invoke(ctx, method, req, reply, cc, opts...)
	}

	want := func(step string, err error, want ...string) {
		t.Helper()
		require.NoError(t, err)
		mu.Lock()
		defer mu.Unlock()
		if got := slices.Sorted(maps.Keys(sent)); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", step, got, want)
		}
		clear(sent)
	}

	var faults grpcfault.Injector
	options := append(faults.DialOptions(), grpcfault.Intercept(record)...)
	if !onStream {
		options = append(options, grpcfault.RefuseStream())
	}
	c, err := client.New(client.Config{Endpoints: endpoints, Namespace: t.Name(), DialOptions: options, RequestTimeout: time.Minute})
	require.NoError(t, err)
	defer c.Close()
	core.Of(c).Conn.SetHedging(false) // a late duplicate would count for the next step
	ctx := t.Context()
	if onStream {
		faults.AwaitStream(t, func() error { return core.Of(c).Conn.CheckRead(ctx) })
	}

	held, err := c.Lock(ctx, "a")
	want("a session's first lock, and its seal", err, "new lease", "new write", "urgent write")
	_, err = held.KV().Put(ctx, "key", nil)
	want("a record", err, "urgent write")
	want("a release", held.Unlock(ctx), "urgent write")

	hold, err := remote.Acquire(ctx, core.Of(c), remote.Request{Name: "b", TTL: time.Minute})
	want("a hold", err, "new lease", "new write")
	want("a break", breaks.Break(ctx, core.Of(c), breaks.Request{Name: "b", Token: hold.Token}), "urgent lease", "urgent write")

	session, _, err := remote.OpenSession(ctx, core.Of(c), "", "", time.Minute)
	want("a session of the HTTP API, and its seal", err, "new lease", "urgent write")
	_, err = remote.Acquire(ctx, core.Of(c), remote.Request{Name: "c", Session: session, Number: 1})
	want("a lock in that session", err, "new write")
}
