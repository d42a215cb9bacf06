package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func writes() map[string]func(context.Context, kv.KV) error {
	return map[string]func(context.Context, kv.KV) error{
		"put":    func(ctx context.Context, h kv.KV) error { _, err := h.Put(ctx, "k", []byte("lost")); return err },
		"delete": func(ctx context.Context, h kv.KV) error { _, err := h.Delete(ctx, "k"); return err },
		"update": func(ctx context.Context, h kv.KV) error {
			return h.Update(ctx, func(_ context.Context, tx kv.Tx) error {
				return errors.Join(tx.Put("k", []byte("lost")), tx.Put("other", nil))
			})
		},
	}
}

// A write is delayed, and is sent again in the meantime. It must not be applied a second
// time after the holder's next write.
func TestHeldUpWriteLandsOnce(t *testing.T) {
	t.Parallel()
	for kind, handleOf := range handles() {
		for operation, write := range writes() {
			t.Run(kind+" "+operation, func(t *testing.T) {
				s := newStore(t, 1)
				faults := &grpcfault.Injector{}
				handle := handleOf(s, s.connect(faults))
				mustPut(t, handle, "k", "0")

				held := faults.Set(1, grpcfault.Writes, grpcfault.Drop)
				if err := write(t.Context(), handle); err != nil {
					t.Fatalf("the write that was held up: %v", err)
				}

				mustPut(t, handle, "k", "acknowledged")
				if grpcfault.Land(t, s.etcd, held.Taken()...) {
					t.Error("it was applied again after a later one")
				}
				if got, want := s.value("k"), "acknowledged"; got != want {
					t.Errorf("k is %q, want %q", got, want)
				}
			})
		}
	}
}

// No answer comes at all, and the caller gives up. The handle's next operation, even a
// read, makes sure that the write cannot be applied later.
func TestUnansweredWriteCannotLandLate(t *testing.T) {
	t.Parallel()
	for kind, handleOf := range handles() {
		for _, first := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, first write: %v", kind, first), func(t *testing.T) {
				s := newStore(t, 1)
				faults := &grpcfault.Injector{}
				handle := handleOf(s, s.connect(faults))
				if !first {
					mustPut(t, handle, "k", "0")
				} else if err := handle.Advance(t.Context()); err != nil { // the handle knows its claim
					t.Fatal(err)
				}

				held := faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Drop)
				if _, err := handle.Put(briefly(t), "k", []byte("lost")); !errors.Is(err, fencing.ErrUncertain) {
					t.Fatalf("got %v, want ErrUncertain", err)
				}
				if _, err := handle.Get(briefly(t), "k"); !errors.Is(err, fencing.ErrUnavailable) {
					t.Errorf("a read meanwhile: got %v, want ErrUnavailable", err)
				}

				faults.Clear()
				seen := string(mustGet(t, handle, "k").Value)
				if grpcfault.Land(t, s.etcd, held.Taken()...) {
					t.Errorf("it was applied after a read that showed %q", seen)
				}

				mustPut(t, handle, "k", "acknowledged")
				if got, want := s.value("k"), "acknowledged"; got != want {
					t.Errorf("k is %q, want %q", got, want)
				}
			})
		}
	}
}

// onCheck is a context that calls a function whenever it is asked whether it has ended.
type onCheck struct {
	context.Context
	checked func()
}

func (c onCheck) Err() error {
	c.checked()
	return c.Context.Err()
}

// The session ends while a read waits for a write that got no answer. The cluster still has
// the claim, so the write can be applied later, and the read must not say otherwise.
func TestSessionEndsWhileAReadWaits(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	c := connect(t, faults, client.Config{Endpoints: s.cluster.Endpoints(), RequestTimeout: 3 * time.Second})
	session, err := c.NewSession(t.Context(), time.Minute)
	require.NoError(t, err)
	lock, err := session.Lock(t.Context(), guard)
	require.NoError(t, err)

	faults.Deny("LeaseRevoke")
	lost := faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Drop)
	if _, err := lock.KV().Put(briefly(t), "k", []byte("late")); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}

	// A read checks its context right after it has found that the lock is held.
	endSession := sync.OnceFunc(func() { _ = session.Close() })
	record, err := lock.KV().Get(onCheck{t.Context(), endSession}, "k")
	landed := grpcfault.Land(t, s.etcd, lost.Taken()[0])
	if !landed || err == nil || !errors.Is(err, lock.Err()) {
		t.Errorf("read %q, %v; the write was then applied: %t; want %v, and true", record.Value, err, landed, lock.Err())
	}
}

// A service that was handed the sequencer is cut off during a write. The holder
// continues.
func TestServicesWriteCannotLandAfterTheHolders(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	a := s.lock()
	holder := a.owned
	mustPut(t, holder, "k", "0")
	service := a.delegatedTo(s.connect(faults))
	mustGet(t, service, "k")

	held := faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Drop)
	if _, err := service.Put(briefly(t), "k", []byte("late")); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}

	mustPut(t, holder, "k", "acknowledged")
	if grpcfault.Land(t, s.etcd, held.Taken()...) {
		t.Errorf("k is %q: the service's lost write was applied after the holder's", s.value("k"))
	}
}

// A read that gets no answer has changed nothing. The error says that it is safe to
// retry.
func TestLostReadIsUnavailable(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	handle := s.lockWith(s.connect(faults)).owned

	faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Drop)
	if _, err := handle.Get(briefly(t), "k"); !errors.Is(err, fencing.ErrUnavailable) || errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}

	faults.Clear()
	mustPut(t, handle, "k", "1")
}

func TestEndedContextSendsNothing(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	before := s.revision()
	if _, err := handle.Put(ctx, "k", []byte("1")); !errors.Is(err, context.Canceled) || errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want Canceled and not ErrUncertain", err)
	}
	if after := s.revision(); after != before {
		t.Errorf("revision went from %d to %d", before, after)
	}
}

// A proxy repeats every write, and the duplicate arrives first. Each write is applied once,
// and the caller learns the result and what the write has found.
func TestCopyArrivesFirst(t *testing.T) {
	t.Parallel()
	for kind, handleOf := range handles() {
		t.Run(kind, func(t *testing.T) {
			s := newStore(t, 1)
			faults := &grpcfault.Injector{}
			handle := handleOf(s, s.connect(faults))
			faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Duplicate)

			revision, err := handle.Put(t.Context(), "k", []byte("0"))
			if got := mustGet(t, handle, "k").Revision; err != nil || got != revision {
				t.Errorf("put: got revision %d, %v; want %d", revision, err, got)
			}

			for _, suffix := range []string{"1", "2", "3"} {
				require.NoError(t, handle.Update(t.Context(), appendTo("k", suffix)))
			}

			old := handle.FenceRevision()
			mustPut(t, s.delegated(handle.Sequencer().Token), "other", "")
			if _, err := handle.PutIf(t.Context(), old, "k", nil); !errors.Is(err, kv.ErrConflict) {
				t.Errorf("a put whose condition does not hold: got %v, want ErrConflict", err)
			}
			if got, want := s.value("k"), "0123"; got != want {
				t.Errorf("k is %q, want %q", got, want)
			}

			if deleted, err := handle.Delete(t.Context(), "none"); err != nil || deleted {
				t.Errorf("delete of no record: %v, %v, want false", deleted, err)
			}
			if deleted, err := handle.Delete(t.Context(), "k"); err != nil || !deleted {
				t.Errorf("delete: %v, %v, want true", deleted, err)
			}
		})
	}
}

// Other services write between the arrival of the duplicate and that of the original.
func TestDuplicateArrivesBeforeOthersWrite(t *testing.T) {
	t.Parallel()
	for _, others := range []int{1, 20} { // the last 16 are known without reading the history
		s := newStore(t, 1)
		a := s.hold()
		other := a.delegated()
		faults := &grpcfault.Injector{}
		handle := a.delegatedTo(s.connect(faults))
		faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Before(func(r grpcfault.Request) {
			grpcfault.Land(t, s.etcd, r.Txn)
			for range others {
				mustPut(t, other, "k", "newer")
			}
		}))

		mustPut(t, handle, "k", "older")
		if got := s.value("k"); got != "newer" {
			t.Errorf("%d other writes: k is %q, want the newer value", others, got)
		}
	}
}

// A write is refused because its claim is still waiting. A duplicate arrives after the claim has
// been granted, and has no effect.
func TestRefusedWriteOfAWaiterCannotLandLate(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	a, b := s.hold(), s.hold()
	handle := b.delegatedTo(s.connect(faults))
	_, _ = handle.Get(t.Context(), "k") // the handle has looked for its claim

	held := faults.Set(1, grpcfault.Writes, grpcfault.Drop)
	if _, err := handle.Put(t.Context(), "k", []byte("refused")); !errors.Is(err, fencing.ErrNotHeld) {
		t.Fatalf("got %v, want ErrNotHeld", err)
	}

	a.end()
	mustGet(t, handle, "k")
	if sent := held.Taken(); len(sent) > 0 {
		grpcfault.Land(t, s.etcd, sent...)
	}
	if got := s.value("k"); got != "" {
		t.Errorf("k is %q, but its write was refused", got)
	}
}
