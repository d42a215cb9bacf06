package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The grant includes the fence's state, so the holder's first operation is a single
// transaction, no matter who held the lock before.
func TestFirstFencedOperationIsOneTransaction(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	var f grpcfault.Injector
	c := dialThrough(t, &f, cluster)
	other := newClient(t, cluster, "other")

	for _, how := range []string{"free", "waited for", "tried"} {
		before := mustLock(t, other, "orders")
		if _, err := before.KV().Put(t.Context(), "x", nil); err != nil {
			t.Fatal(err)
		}

		var l *client.Lock
		switch how {
		case "waited for":
			waiting := startWaiter(t, etcd, c, "orders", 2)
			mustUnlock(t, before)
			l = locktest.AwaitGrant(t, waiting)
		case "tried":
			mustUnlock(t, before)
			l, _ = c.TryLock(t.Context(), "orders")
		default:
			mustUnlock(t, before)
			l = mustLock(t, c, "orders")
		}

		sent := f.Set(grpcfault.All, func(txn *pb.TxnRequest) bool { return !claimCheck(txn) }, grpcfault.Pass)
		if _, err := l.KV().Put(t.Context(), "x", nil); err != nil {
			t.Errorf("%s: put: %v", how, err)
		}
		f.Clear()
		if got := len(sent.Taken()); got != 1 {
			t.Errorf("%s: the first put took %d transactions, want 1", how, got)
		}
		mustUnlock(t, l)
	}
}

// The next holder reads what the previous holder wrote, and the read needs no commit. The previous holder is refused.
func TestStoreAfterAHandOver(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	holder := newSession(t, newClient(t, cluster, "holder"), time.Minute)
	waiter := newSession(t, newClient(t, cluster, "waiter"), time.Minute)

	for i := range 3 {
		held := mustLock(t, holder, "orders")
		waiting := startWaiter(t, etcd, waiter, "orders", 2)
		late := held.KV()
		if _, err := late.Put(t.Context(), "n", []byte(fmt.Sprint(i))); err != nil {
			t.Fatal(err)
		}

		mustUnlock(t, held)
		next := locktest.AwaitGrant(t, waiting)
		before := revision(t, etcd)
		record, err := next.KV().Get(t.Context(), "n")
		if err != nil || string(record.Value) != fmt.Sprint(i) {
			t.Errorf("Get of the next holder: got %q, %v, want %d", record.Value, err, i)
		}
		if commits := revision(t, etcd) - before; commits != 0 {
			t.Errorf("its read changed the store %d times, want never", commits)
		}

		if _, err := late.Put(t.Context(), "n", []byte("late")); err == nil || errors.Is(err, client.ErrUncertain) {
			t.Errorf("Put of the one before: got %v, want a refusal", err)
		}
		mustUnlock(t, next)
	}
}

// uncertainPut makes a write that gets no answer, and returns the request.
func (f *faulty) uncertainPut(t *testing.T, records kv.KV) *pb.TxnRequest {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	rule := f.faults.Set(grpcfault.All, writesRecord("orders"), func(r grpcfault.Request) error {
		cancel()
		return grpcfault.Hang(r)
	})
	defer f.faults.Clear()

	_, err := records.Put(ctx, "n", []byte("1"))
	wantError(t, "Put", err, client.ErrUncertain)
	return awaitIntercept(t, rule)
}

// service returns the handle of a service that was handed the sequencer of "orders".
func (f *faulty) service(t *testing.T) kv.KV {
	t.Helper()
	records, err := f.client.KV(mustLock(t, f, "orders").Sequencer())
	require.NoError(t, err)
	return records
}

// A read has moved the fence, but its answer is slow. The answer does not make the handle
// forget a later write that is uncertain.
func TestSlowBarrierHidesNoLaterWrite(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	records := f.service(t)
	f.uncertainPut(t, records)

	moved, resume, read := make(chan error), make(chan struct{}), make(chan error)
	f.faults.Set(1, grpcfault.Any, func(r grpcfault.Request) error {
		err := r.Send()
		moved <- err
		<-resume
		return err
	})
	go func() { read <- records.Advance(t.Context()) }()
	locktest.Await(t, moved, "the barrier")

	late := f.uncertainPut(t, records)
	close(resume)
	locktest.Await(t, read, "the first read")
	if err := records.Advance(t.Context()); err != nil || grpcfault.Land(t, f.etcd, late) {
		t.Errorf("the write was applied after a read, or the read failed: %v", err)
	}
}

// A learner refuses a duplicate of a write. That says nothing about the other duplicates, so the
// error must not invite a retry.
func TestUncertainIsNotUnavailable(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	records := f.service(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	f.faults.Set(grpcfault.All, writesRecord("orders"), func(r grpcfault.Request) error {
		if r.N > 2 {
			cancel()
		}
		return rpctypes.ErrGRPCNotSupportedForLearner
	})

	_, err := records.Put(ctx, "n", nil)
	wantError(t, "Put", err, client.ErrUncertain)
	wantOtherError(t, "Put", err, client.ErrUnavailable)
}
