package client_test

// These tests give one call two faults. The second must not make the call report an uncertain write as failed.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestUnansweredWriteThenAnotherFault(t *testing.T) {
	t.Parallel()
	checkUnansweredWrites(t, map[string]func(*unansweredWrite){
		"context ends":      func(w *unansweredWrite) { w.refuseAndCancel(rpctypes.ErrGRPCNoLeader) },
		"overload":          func(w *unansweredWrite) { w.refuseAndCancel(conn.ErrOverloaded) },
		"login expires":     func(w *unansweredWrite) { w.refuse(rpctypes.ErrGRPCAuthFailed) },
		"permission denied": func(w *unansweredWrite) { w.refuse(rpctypes.ErrGRPCPermissionDenied) },
		"store is full":     func(w *unansweredWrite) { w.refuse(rpctypes.ErrGRPCNoSpace) },
		"one retry refused": func(w *unansweredWrite) {
			w.faults.Set(1, grpcfault.Writes, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
		},
		"refusal and then the lease ends": func(w *unansweredWrite) {
			w.refuse(rpctypes.ErrGRPCLeaseNotFound)
			w.faults.Set(1, grpcfault.Writes, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
		},
		"lease ends":    (*unansweredWrite).revoke,
		"client closes": (*unansweredWrite).closeClient,
	})
}

// This test has its own member, because it compacts the history that would settle the writes of the other.
func TestUnansweredWriteThenNoHistory(t *testing.T) {
	t.Parallel()
	checkUnansweredWrites(t, map[string]func(*unansweredWrite){
		"lock is held": (*unansweredWrite).compact,
		"lease ends": func(w *unansweredWrite) {
			w.revoke()
			w.compact()
		},
		"fence is removed": func(w *unansweredWrite) {
			w.revoke()
			space := core.Of(w.client).Space
			w.must(w.etcd.Delete(w.ctx, space.Fence(w.lock)))
			w.must(w.etcd.Delete(w.ctx, space.Writer(w.lock)))
			w.compact()
		},
	})
}

// checkUnansweredWrites tries every way to write with every second fault. The cases mostly wait, so they all run at once.
func checkUnansweredWrites(t *testing.T, secondFaults map[string]func(*unansweredWrite)) {
	cluster := startMember(t)
	etcd := new(grpcfault.Injector).Client(t, clientv3.Config{
		Endpoints:   cluster.Endpoints(),
		TLS:         testbed.RootTLS(t), // this client causes the faults, such as a compaction
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(retryTransient)},
	})

	var cases sync.WaitGroup
	defer cases.Wait()
	for way, prepare := range waysToWrite() {
		for lost, first := range map[string]grpcfault.Fault{"answer lost": grpcfault.LoseAnswer, "request late": grpcfault.Drop} {
			for then, second := range secondFaults {
				cases.Go(func() {
					t.Run(fmt.Sprintf("%s/%s/%s", way, lost, then), func(t *testing.T) {
						w := newUnansweredWrite(t, cluster, etcd)
						w.check(prepare(w), first, second)
					})
				})
			}
		}
	}
}

// retryTransient repeats the test's own requests, which time out if the machine stalls. They are all idempotent.
func retryTransient(ctx context.Context, method string, req, reply any,
	cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	for attempt := 1; ; attempt++ {
		if err := invoke(ctx, method, req, reply, cc, opts...); err == nil || !conn.Transient(err) || attempt == 10 {
			return err
		}
	}
}

// waysToWrite returns functions that prepare a call. Each call changes the record "k" once.
func waysToWrite() map[string]func(*unansweredWrite) func() error {
	change := func(_ context.Context, tx kv.Tx) error { return tx.Put("k", nil) }
	update := func(w *unansweredWrite) func() error {
		return func() error {
			return w.Update(w.ctx, w.lock, change)
		}
	}

	return map[string]func(*unansweredWrite) func() error{
		"holder puts": func(w *unansweredWrite) func() error {
			records := mustLock(w.t, w, w.lock).KV()
			return func() error { return errOf(records.Put(w.ctx, "k", nil)) }
		},
		"holder deletes": func(w *unansweredWrite) func() error {
			records := mustLock(w.t, w, w.lock).KV()
			return func() error { return errOf(records.Delete(w.ctx, "k")) }
		},
		"service updates": func(w *unansweredWrite) func() error {
			records := require.Must(w.client.KV(mustLock(w.t, w, w.lock).Sequencer()))(w.t)
			return func() error { return records.Update(w.ctx, change) }
		},
		"update with a claim": update, // the lock has no fence yet
		"update without a claim": func(w *unansweredWrite) func() error {
			l := mustLock(w.t, w, w.lock)
			w.must(l.KV().Put(w.ctx, "other", nil))
			mustUnlock(w.t, l)
			return update(w)
		},
	}
}

// unansweredWrite is one case, with its own client and lock.
type unansweredWrite struct {
	faulty
	t       *testing.T
	lock    string
	ctx     context.Context // of the call
	cancel  context.CancelFunc
	closing sync.WaitGroup
}

func newUnansweredWrite(t *testing.T, cluster *clustertest.Cluster, etcd *clientv3.Client) *unansweredWrite {
	w := &unansweredWrite{t: t, lock: strings.ToLower(t.Name())}
	w.etcd = etcd
	w.client = require.Must(client.New(client.Config{
		Endpoints: cluster.Endpoints(), TLS: testbed.UserTLS(t), DialOptions: w.faults.DialOptions(), RequestTimeout: require.Timeout,
	}))(t)
	core.Of(w.client).Conn.SetHedging(false)
	t.Cleanup(func() {
		w.faults.Clear()
		w.closing.Wait()
		_ = w.client.Close() // its session may have been lost
	})

	w.Session = require.Must(w.client.NewSession(t.Context(), 10*time.Minute))(t)
	w.ctx, w.cancel = context.WithCancel(t.Context())
	return w
}

// check makes the call, and compares its result with the record once the unanswered request has arrived.
func (w *unansweredWrite) check(call func() error, first grpcfault.Fault, second func(*unansweredWrite)) {
	t, space := w.t, core.Of(w.client).Space
	key := space.Record(w.lock, "k")
	missing := clientv3.Compare(clientv3.Version(key), "=", 0)
	w.must(w.etcd.Txn(t.Context()).If(missing).Then(clientv3.OpPut(key, "")).Commit())

	injected := make(chan struct{})
	unanswered := w.faults.Set(1, grpcfault.Puts(space.Fence(w.lock)), func(r grpcfault.Request) error {
		defer close(injected)
		defer second(w)
		return first(r)
	})

	err := call()
	request := awaitIntercept(t, unanswered)
	<-injected
	grpcfault.Land(t, w.etcd, request)

	applied := int64(1) // if the record was deleted
	if found := require.Must(w.etcd.Get(t.Context(), key))(t).Kvs; len(found) > 0 {
		applied = found[0].Version - 1
	}

	switch uncertain := errors.Is(err, client.ErrUncertain); {
	case applied > 1:
		t.Errorf("got %v and %d writes, want one at most", err, applied)
	case uncertain && errors.Is(err, client.ErrUnavailable):
		t.Errorf("got %v, want no ErrUnavailable, which invites a retry", err)
	case !uncertain && (err == nil) != (applied == 1):
		t.Errorf("got %v and %d writes, want the true outcome or ErrUncertain", err, applied)
	}
}

// must reports an error. Unlike require.Must, it can be called from a fault's goroutine.
func (w *unansweredWrite) must(_ any, err error) {
	w.t.Helper()
	if err != nil {
		w.t.Error(err)
	}
}

func (w *unansweredWrite) refuse(err error) {
	w.faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Refuse(err))
}

// refuseAndCancel is like refuse, for an error that the client would retry until the call's context ends.
func (w *unansweredWrite) refuseAndCancel(err error) {
	w.faults.Set(grpcfault.All, grpcfault.Writes, func(r grpcfault.Request) error {
		if r.N > 1 {
			w.cancel()
		}
		return err
	})
}

func (w *unansweredWrite) closeClient() {
	w.faults.Set(grpcfault.All, grpcfault.Puts(core.Of(w.client).Space.Fence(w.lock)), grpcfault.Drop)
	w.closing.Go(func() { _ = w.client.Close() })
}

func (w *unansweredWrite) revoke() {
	if _, err := w.etcd.Revoke(w.ctx, clientv3.LeaseID(w.Lease())); err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		w.t.Error(err)
	}
}

func (w *unansweredWrite) compact() {
	resp, err := w.etcd.Put(w.ctx, "unrelated", "")
	if err == nil {
		_, err = w.etcd.Compact(w.ctx, resp.Header.Revision)
	}
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) { // another case may have come first
		w.t.Error(err)
	}
}

// The function's own write has an unknown outcome, and the session ends. Running the function again could repeat that write.
func TestUpdateDoesNotRepeatAnUncertainFunction(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")

	for name, claimed := range map[string]bool{"without a claim": false, "with a claim": true} {
		s := newSession(t, c, time.Minute)
		err := s.Update(bounded(t), "orders", func(ctx context.Context, tx kv.Tx) error {
			if claimed {
				if _, err := tx.Get("k"); err != nil { // the lock has no fence, so the read takes it
					return err
				}
			}

			_ = s.Close()
			<-ctx.Done()
			return errors.Join(client.ErrUncertain, ctx.Err())
		})
		wantError(t, name, err, client.ErrUncertain)
	}
}
