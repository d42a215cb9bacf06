package client_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

// readers are the ways to read the count that increment keeps behind the lock "orders".
var readers = map[string]func(context.Context, *client.Client) ([]byte, error){
	"Peek": func(ctx context.Context, c *client.Client) ([]byte, error) {
		record, err := c.Peek(ctx, "orders", "n")
		return record.Value, err
	},
	"Update": func(ctx context.Context, c *client.Client) (n []byte, err error) {
		err = c.Update(ctx, "orders", func(_ context.Context, tx *client.Tx) (err error) {
			n, err = tx.Get("n")
			return err
		})
		return n, err
	},
	"Lock": func(ctx context.Context, c *client.Client) ([]byte, error) {
		l, err := c.Lock(ctx, "orders")
		if err != nil {
			return nil, err
		}
		defer l.Unlock(context.Background())
		record, err := l.KV().Get(ctx, "n")
		return record.Value, err
	},
}

// An update gets no answer, and its caller reads to find out whether to repeat it. The
// update is not applied after the read, even if its session was lost.
func TestReadDecidesAnUncertainUpdate(t *testing.T) {
	t.Parallel()
	for name, read := range readers {
		for _, end := range []string{"continues", "is revoked", "expires"} {
			t.Run(name+", the lease "+end, func(t *testing.T) {
				f := newFaulty(t, limit)
				if err := f.Update(t.Context(), "orders", increment); err != nil { // the next one needs no claim
					t.Fatal(err)
				}
				ctx, cancel := context.WithCancel(t.Context())
				f.faults.noRevoke.Store(true)
				trap := f.faults.set(-1, writesRecord("orders"), func(send func() error, ctx context.Context) error {
					cancel()
					return loseUnsent(send, ctx)
				})
				mustBe(t, "Update", f.Update(ctx, "orders", increment), client.ErrUncertain)
				if end != "continues" {
					f.Lose()
				}
				ctx, cancelRead := context.WithTimeout(t.Context(), 300*time.Millisecond)
				defer cancelRead()
				_, err := read(ctx, f.client)
				mustBe(t, "a read meanwhile", err, client.ErrUnavailable)
				unlock(t, hold(t, f.client, "other"))

				f.faults.noRevoke.Store(end == "expires")
				if end == "expires" {
					revoke(t, f.etcd, f.Session)
				}
				f.faults.disarm()
				seen, err := read(t.Context(), f.client)
				land(t, f.etcd, receive(t, trap.Taken, "the commit"))
				if want := strconv.Itoa(counted(t, f.etcd, "orders")); string(seen) != want {
					t.Errorf("read %q, %v, but the count is %s after the commit has arrived", seen, err, want)
				}
			})
		}
	}
}

// putInVain makes a write that gets no answer, and returns the request.
func (f *faulty) putInVain(t *testing.T, records *kv.KV) *pb.TxnRequest {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	trap := f.faults.set(-1, writesRecord("orders"), func(send func() error, ctx context.Context) error {
		cancel()
		return swallow(send, ctx)
	})
	defer f.faults.disarm()
	_, err := records.Put(ctx, "n", []byte("1"))
	mustBe(t, "Put", err, client.ErrUncertain)
	return receive(t, trap.Taken, "the write")
}

// service returns the handle of a service that was handed the sequencer of "orders".
func (f *faulty) service(t *testing.T) *kv.KV {
	t.Helper()
	records, err := f.client.KV(hold(t, f, "orders").Sequencer())
	if err != nil {
		t.Fatal(err)
	}
	return records
}

// A read has moved the fence, but its answer is slow. The answer does not make the handle
// forget a later write that is uncertain.
func TestSlowBarrierHidesNoLaterWrite(t *testing.T) {
	f := newFaulty(t, limit)
	records := f.service(t)
	f.putInVain(t, records)
	moved, resume, read := make(chan error), make(chan struct{}), make(chan error)
	f.faults.set(1, anyTxn, func(send func() error, _ context.Context) error {
		err := send()
		moved <- err
		<-resume
		return err
	})
	go func() { read <- records.Advance(t.Context()) }()
	receive(t, moved, "the barrier")
	late := f.putInVain(t, records)
	close(resume)
	receive(t, read, "the first read")
	if err := records.Advance(t.Context()); err != nil || land(t, f.etcd, late) {
		t.Errorf("the write was applied after a read, or the read failed: %v", err)
	}
}

// A full store refuses the barrier, so a delete could be undone by an uncertain write.
func TestDeleteFromAFullStoreAfterAnUncertainWrite(t *testing.T) {
	f := newFaulty(t, limit)
	records := f.service(t)
	f.putInVain(t, records)
	f.fill(t)
	_, err := records.Delete(t.Context(), "n")
	mustBe(t, "Delete", err, rpctypes.ErrNoSpace)
}

// One copy of a delete is on its way, a full store refuses the other, and then nobody answers.
func TestDeleteFromAFullStoreStaysUncertain(t *testing.T) {
	f := newFaulty(t, limit)
	records := f.service(t)
	if _, err := records.Put(t.Context(), "n", nil); err != nil {
		t.Fatal(err)
	}
	f.fill(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	f.faults.set(1, anyTxn, loseUnsent)
	f.faults.set(1, anyTxn, pass)
	f.faults.set(-1, anyTxn, func(send func() error, ctx context.Context) error {
		cancel()
		return swallow(send, ctx)
	})
	_, err := records.Delete(ctx, "n")
	mustBe(t, "Delete", err, client.ErrUncertain)
}

// fill raises the alarm of a full store.
func (f *faulty) fill(t *testing.T) {
	status, err := f.etcd.Status(t.Context(), f.etcd.Endpoints()[0])
	if err != nil {
		t.Fatal(err)
	}
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: status.Header.MemberId, Alarm: pb.AlarmType_NOSPACE}
	if _, err := pb.NewMaintenanceClient(f.etcd.ActiveConnection()).Alarm(t.Context(), alarm); err != nil {
		t.Fatal(err)
	}
}

// A learner refuses a copy of a write. That says nothing about the other copies, so the
// error must not invite a retry.
func TestUncertainIsNotUnavailable(t *testing.T) {
	f := newFaulty(t, limit)
	records := f.service(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	refuse := func(func() error, context.Context) error { return rpctypes.ErrGRPCNotSupportedForLearner }
	f.faults.set(2, writesRecord("orders"), refuse)
	f.faults.set(-1, writesRecord("orders"), func(send func() error, ctx context.Context) error {
		cancel()
		return refuse(send, ctx)
	})
	_, err := records.Put(ctx, "n", nil)
	mustBe(t, "Put", err, client.ErrUncertain)
	mustNotBe(t, "Put", err, client.ErrUnavailable)
}
