package kvstore_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/raftlog"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// The late writer: A pauses until its lease has ended, B writes, and then A continues and
// writes.
func TestLateWriterIsRefused(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.lock()
	late := a.owned
	mustPut(t, late, "balance", "100")
	a.end()
	b := s.lock()
	mustPut(t, b.owned, "balance", "120")

	_, err := late.Put(t.Context(), "balance", []byte("110"))
	wantStale(t, err, a.token, b.token)
	if got, want := s.value("balance"), "120"; got != want {
		t.Errorf("balance is %s, want %s", got, want)
	}
}

// The crossing write: A's write arrives between B's read and B's first write.
func TestCrossingWriteIsRefused(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.lock()
	crossing := a.owned
	mustPut(t, crossing, "balance", "100")

	a.end()
	b := s.lock()
	holder := b.owned
	if got, want := string(mustGet(t, holder, "balance").Value), "100"; got != want {
		t.Fatalf("B reads %s, want %s", got, want)
	}

	_, err := crossing.Put(t.Context(), "balance", []byte("110"))
	wantStale(t, err, a.token, b.token)
	mustPut(t, holder, "balance", "120")
}

// Every operation of a holder that has been overtaken is refused, even a read, and even
// if the newer holder has not done anything yet.
func TestEveryOperationIsFenced(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	for name, operate := range operations() {
		t.Run(name, func(t *testing.T) {
			a := s.lock()
			old := a.owned
			if err := operate(t.Context(), old); err != nil {
				t.Fatalf("as the holder: %v", err)
			}

			a.end()
			b := s.hold()

			before := s.changes()
			wantStale(t, operate(t.Context(), old), a.token, b.token)
			wantStale(t, operate(t.Context(), a.delegated()), a.token, b.token)
			if after := s.changes(); after != before {
				t.Errorf("refused operations changed records or the fence: %d changes, then %d", before, after)
			}
			b.end()
		})
	}
}

// changes returns a number that differs after any change to the record k or to the fence.
func (s *store) changes() (n int64) {
	s.t.Helper()
	for _, key := range []string{s.space.Record(guard, "k"), s.space.Fence(guard)} {
		resp, err := s.etcd.Get(s.ctx(), key)
		if err != nil {
			s.t.Fatal(err)
		}
		for _, found := range resp.Kvs {
			n += found.ModRevision
		}
	}
	return n
}

func operations() map[string]func(context.Context, kv.KV) error {
	return map[string]func(context.Context, kv.KV) error{
		"get":     func(ctx context.Context, h kv.KV) error { _, err := h.Get(ctx, "k"); return err },
		"list":    func(ctx context.Context, h kv.KV) error { _, err := h.List(ctx, ""); return err },
		"put":     func(ctx context.Context, h kv.KV) error { _, err := h.Put(ctx, "k", []byte("v")); return err },
		"delete":  func(ctx context.Context, h kv.KV) error { _, err := h.Delete(ctx, "k"); return err },
		"advance": func(ctx context.Context, h kv.KV) error { return h.Advance(ctx) },
		"update that only reads": func(ctx context.Context, h kv.KV) error {
			return h.Update(ctx, func(_ context.Context, tx kv.Tx) error {
				_, err := tx.Get("k")
				return err
			})
		},
		"update that only writes": func(ctx context.Context, h kv.KV) error {
			return h.Update(ctx, func(_ context.Context, tx kv.Tx) error { return tx.Put("k", []byte("v")) })
		},
		"update": func(ctx context.Context, h kv.KV) error { return h.Update(ctx, appendTo("k", "v")) },
	}
}

// The next holder is granted the lock right before any one of an operation's requests.
// The operation of the older holder is refused, and has no effect.
func TestNextHolderComesAtAnyMoment(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	for name, operate := range operations() {
		for _, first := range []bool{true, false} {
			for n := 1; ; n++ {
				faults := &grpcfault.Injector{}
				a := s.lockWith(s.connect(faults))
				old := a.owned
				if !first {
					mustPut(t, old, "k", "never")
				}

				var b claim
				met := beforeNthTxn(faults, n, func() {
					a.end()
					b = s.lock()
					mustPut(t, b.owned, "k", "b")
				})

				err := operate(t.Context(), old)
				if !met() { // it has sent fewer than n requests
					if err != nil {
						t.Errorf("%s, first: %v: got %v, want it done with %d transactions", name, first, err, n-1)
					}
					a.end()
					break
				}

				wantStale(t, err, a.token, b.token)
				if got := s.value("k"); got != "b" {
					t.Errorf("%s, first: %v: k is %q after a newer holder came before transaction %d, want b", name, first, got, n)
				}
				b.end()
			}
		}
	}
}

// beforeNthTxn calls f before the n-th transaction from now on. The function that it returns reports
// whether f was called, and otherwise makes sure that it never is.
func beforeNthTxn(faults *grpcfault.Injector, n int, f func()) (met func() bool) {
	var mu sync.Mutex
	faults.Set(grpcfault.All, grpcfault.Any, func(r grpcfault.Request) error {
		mu.Lock()
		n--
		if n == 0 {
			f()
		}
		mu.Unlock()
		return r.Send()
	})

	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		met := n <= 0
		n = 0
		return met
	}
}

// The claim is gone and there is no newer one. The error is ErrNotHeld, not a StaleError.
func TestEndedClaimIsNotHeld(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.lock()
	old := a.owned
	mustPut(t, old, "k", "1")
	a.end()

	for name, handle := range map[string]kv.KV{"owned": old, "delegated": a.delegated()} {
		if _, err := handle.Put(t.Context(), "k", []byte("2")); !errors.Is(err, fencing.ErrNotHeld) || errors.Is(err, fencing.ErrStale) {
			t.Errorf("%s: got %v, want ErrNotHeld", name, err)
		}
	}
	if got, want := s.value("k"), "1"; got != want {
		t.Errorf("k is %s, want %s", got, want)
	}
}

// If the holder's client knows that the lock is lost, no request is sent.
func TestLostLockIsRefusedLocally(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()
	lost := errors.New("lost")
	handle := a.pose(lost)

	if _, err := handle.Get(t.Context(), "k"); !errors.Is(err, lost) {
		t.Errorf("got %v, want the lock's own error", err)
	}
	if got := s.fence(); got != "" {
		t.Errorf("the fence was claimed: %s", got)
	}
}

// Handles with the same token share the fence, and can be used in turn.
func TestHandlesOfOneTokenShareTheFence(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.lock()
	one, two, three := a.owned, a.delegated(), a.delegated()
	for i, handle := range []kv.KV{one, two, three, one, three, two} {
		mustPut(t, handle, "k", string(rune('a'+i)))
	}
	if got, want := s.value("k"), "f"; got != want {
		t.Errorf("k is %s, want %s", got, want)
	}
}

func TestDeletingEverythingKeepsTheFence(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.lock()
	handle := a.owned
	mustPut(t, handle, "k", "1")

	if deleted, err := handle.Delete(t.Context(), "k"); err != nil || !deleted {
		t.Fatalf("delete: %v, %v", deleted, err)
	}
	if deleted, err := handle.Delete(t.Context(), "k"); err != nil || deleted {
		t.Errorf("delete again: %v, %v, want false", deleted, err)
	}

	if got, want := s.fence(), keys.FenceValueOf(a.token); got != want {
		t.Errorf("fence is %s, want %s", got, want)
	}
}

// Repeated reads add no entries to the Raft log.
func TestSteadyReadsAreReadOnly(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned
	mustPut(t, handle, "k", "1")

	before := s.revision()
	index := raftlog.Index(s.ctx(), t, s.cluster.Endpoint(0))
	for range 100 {
		mustGet(t, handle, "k")
	}
	if err := handle.Advance(t.Context()); err != nil {
		t.Fatal(err)
	}

	if after := s.revision(); after != before {
		t.Errorf("100 reads moved the revision from %d to %d", before, after)
	}
	if after := raftlog.Index(s.ctx(), t, s.cluster.Endpoint(0)); after-index > 20 { // checkpoints of leases and the like, but not 100
		t.Errorf("100 reads made %d entries in the Raft log", after-index)
	}
}

// If a break or a restore has closed the fence above a token, the fence refuses that
// token and admits the next holder.
func TestClosedFence(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()
	handle := a.delegated()
	mustPut(t, handle, "k", "1")

	if _, err := s.etcd.Put(t.Context(), s.space.Fence(guard), string(keys.Closed(a.token))); err != nil {
		t.Fatal(err)
	}
	a.end()

	_, err := handle.Put(t.Context(), "k", []byte("2"))
	wantStale(t, err, a.token, a.token)
	_, err = a.delegated().Put(t.Context(), "k", []byte("2"))
	wantStale(t, err, a.token, a.token)
	mustPut(t, s.lock().owned, "k", "3")
}

// The fence's key contains an invalid value. No sequencer is admitted until the holder
// has written.
func TestUnreadableFenceAdmitsNoSequencer(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.lock()
	if _, err := s.etcd.Put(t.Context(), s.space.Fence(guard), "rubbish"); err != nil {
		t.Fatal(err)
	}

	if _, err := a.delegated().Put(t.Context(), "k", []byte("1")); err == nil {
		t.Error("admitted")
	}
	if got := s.value("k"); got != "" {
		t.Errorf("k is %s, want nothing", got)
	}

	mustPut(t, a.owned, "k", "2")
	mustPut(t, a.delegated(), "k", "3")
}

func wantStale(t *testing.T, err error, token, highest fencing.Token) {
	t.Helper()
	var stale *fencing.StaleError
	if !errors.As(err, &stale) {
		t.Errorf("got %v, want a StaleError", err)
		return
	}
	if want := (fencing.StaleError{Guard: guard, Token: token, Highest: highest}); *stale != want {
		t.Errorf("got %+v, want %+v", *stale, want)
	}
}
