package inspect_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func TestJobs(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)

	var requests atomic.Int64
	var before func(n int64) error // called before the nth transaction
	count := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if _, ok := req.(*pb.TxnRequest); ok {
			if n := requests.Add(1); before != nil {
				if err := before(n); err != nil {
					return err
				}
			}
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	reader, err := client.New(client.Config{
		Endpoints: cluster.Endpoints(), DialOptions: grpcfault.Intercept(count), RequestTimeout: require.Timeout,
	})
	require.NoError(t, err)
	defer reader.Close()
	c := core.Of(reader)
	c.Conn.SetHedging(false)

	put := func(t *testing.T, key, value string) fencing.Token {
		resp, err := etcd.Put(t.Context(), key, value)
		require.NoError(t, err)
		return fencing.Token(resp.Header.Revision)
	}
	record := func(name string) string { return c.Space.Record(name, keys.RunKey) }
	run := func(token fencing.Token, outcome keys.Outcome) string {
		return string(keys.Run{Token: token, Outcome: outcome}.Encode())
	}
	putMany := func(t *testing.T, prefix string, outcome keys.Outcome) (names []string) {
		var puts []clientv3.Op
		for i := range 256 {
			names = append(names, fmt.Sprint(prefix, i))
			puts = append(puts, clientv3.OpPut(record(names[i]), run(1, outcome)))
		}
		for some := range slices.Chunk(puts, 128) {
			_, err := etcd.Txn(t.Context()).Then(some...).Commit()
			require.NoError(t, err)
		}
		return names
	}

	// read returns each job's outcome, and the number of requests.
	read := func(t *testing.T, names ...string) (outcomes []string, _ int64, _ error) {
		requests.Store(0)
		defer func() { before = nil }()
		for job, err := range inspect.Jobs(t.Context(), c, names) {
			switch {
			case err != nil:
				return outcomes, requests.Load(), err
			case job.Name != names[len(outcomes)]:
				t.Fatalf("got %q, want %q", job.Name, names[len(outcomes)])
			case job.LastRun != nil:
				outcomes = append(outcomes, string(job.LastRun.Outcome))
			case job.InvalidRun:
				outcomes = append(outcomes, "invalid")
			default:
				outcomes = append(outcomes, "none")
			}
		}
		return outcomes, requests.Load(), nil
	}
	want := func(t *testing.T, names, outcomes []string, wantRequests int64) {
		t.Helper()
		got, n, err := read(t, names...)
		require.NoError(t, err)
		if !slices.Equal(got, outcomes) || n != wantRequests {
			t.Errorf("got %v in %d requests, want %v in %d", got, n, outcomes, wantRequests)
		}
	}

	// The waiter's key sorts before the holder's.
	holder := put(t, c.Space.Claim("running", 2, 0), "")
	put(t, c.Space.Claim("running", 1, 0), "")
	put(t, record("running"), run(holder, keys.Running))
	put(t, c.Space.Claim("overtaken", 1, 0), "")
	put(t, record("overtaken"), run(1, keys.Running))
	put(t, record("garbage"), "garbage")
	put(t, record("bad-fence"), run(1, keys.Failed))
	put(t, c.Space.Fence("bad-fence"), "garbage")
	kinds := []string{"garbage", "running", "missing", "overtaken", "bad-fence"}
	outcomes := []string{"invalid", "running", "none", "interrupted", "failed"}
	succeeded := putMany(t, "succeeded/", keys.Succeeded)

	t.Run("each kind", func(t *testing.T) { want(t, kinds, outcomes, 2) })

	t.Run("many", func(t *testing.T) {
		want(t, succeeded, slices.Repeat([]string{"succeeded"}, 256), 2)
		want(t, putMany(t, "died/", keys.Running), slices.Repeat([]string{"interrupted"}, 256), 6)
	})

	t.Run("too large for a batch", func(t *testing.T) {
		large := []string{"large/1", "large/2", "large/3", "large/4", "large/5"}
		for _, name := range large {
			put(t, record(name), strings.Repeat("x", 1<<20))
		}
		want(t, slices.Concat(kinds, large), slices.Concat(outcomes, slices.Repeat([]string{"invalid"}, 5)), 1+10)
	})

	t.Run("etcd allows fewer operations", func(t *testing.T) {
		before = func(n int64) error {
			if n == 1 {
				return rpctypes.ErrGRPCTooManyOps
			}
			return nil
		}
		want(t, kinds, outcomes, 1+5)
	})

	t.Run("a later batch is refused", func(t *testing.T) {
		before = func(n int64) error {
			if n > 1 {
				return rpctypes.ErrGRPCPermissionDenied
			}
			return nil
		}
		if got, _, err := read(t, succeeded...); len(got) != 128 || err == nil {
			t.Errorf("got %d jobs and %v, want 128 and an error", len(got), err)
		}
	})

	t.Run("a run ends between two requests", func(t *testing.T) {
		before = func(n int64) (err error) {
			if n == 2 {
				end := clientv3.OpPut(record("running"), run(holder, keys.Succeeded))
				_, err = etcd.Txn(t.Context()).Then(end, clientv3.OpDelete(c.Space.Claim("running", 2, 0))).Commit()
			}
			return err
		}
		want(t, []string{"running"}, []string{"succeeded"}, 2)
	})
}
