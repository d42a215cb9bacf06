package kvstore_test

import (
	"context"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// readOperations returns all operations of a reader.
func readOperations() map[string]func(context.Context, kv.KV) error {
	return map[string]func(context.Context, kv.KV) error{
		"get":     func(ctx context.Context, r kv.KV) error { _, err := r.Get(ctx, "k"); return err },
		"list":    func(ctx context.Context, r kv.KV) error { _, err := r.List(ctx, ""); return err },
		"advance": func(ctx context.Context, r kv.KV) error { return r.Advance(ctx) },
	}
}

// Older and newer shared holders all read. None of them fences the others.
func TestSharedReadersDoNotFenceEachOther(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	writer := s.lock()
	mustPut(t, writer.owned, "k", "1")
	writer.end()

	first, second := s.share(), s.share()
	old, middle := first.reader, second.reader
	read := func(who string, r kv.KV) {
		t.Helper()
		for what, operate := range readOperations() {
			if err := operate(t.Context(), r); err != nil {
				t.Errorf("%s: %s: %v", who, what, err)
			}
		}
		if got, err := r.Get(t.Context(), "k"); err != nil || string(got.Value) != "1" {
			t.Errorf("%s reads %s, %v, want 1", who, got.Value, err)
		}
	}

	read("the second", middle)
	read("the first", old)

	first.end()
	third := s.share()
	young := third.reader
	read("the third", young)
	read("the second", middle)

	if got, want := s.fence(), keys.FenceValueOf(writer.token); got != want {
		t.Errorf("readers moved the fence to %s, want %s", got, want)
	}
	for what, operate := range readOperations() { // the reader has left
		if err := operate(t.Context(), old); !errors.Is(err, fencing.ErrStale) && !errors.Is(err, fencing.ErrNotHeld) {
			t.Errorf("the first, after it left: %s: got %v, want a refusal", what, err)
		}
	}
}

// Repeated reads of a shared holder add no entries to the Raft log.
func TestSteadySharedReadsAreReadOnly(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	r := s.share().reader
	if err := r.Advance(t.Context()); err != nil {
		t.Fatal(err)
	}

	before := s.revision()
	for range 20 {
		for what, operate := range readOperations() {
			if err := operate(t.Context(), r); err != nil {
				t.Errorf("%s: %v", what, err)
			}
		}
	}

	if after := s.revision(); after != before {
		t.Errorf("steady reads moved the revision from %d to %d", before, after)
	}
}

// An older holder's write arrives after a shared holder has read, and is refused.
func TestSharedReadFencesTheHolderBefore(t *testing.T) {
	t.Parallel()
	for what, operate := range readOperations() {
		t.Run(what, func(t *testing.T) {
			s := newStore(t, 1)
			a := s.lock()
			crossing := a.owned
			mustPut(t, crossing, "k", "1")
			a.end()

			shared := s.share()
			if err := operate(t.Context(), shared.reader); err != nil {
				t.Fatal(err)
			}

			_, err := crossing.Put(t.Context(), "k", []byte("late"))
			wantStale(t, err, a.token, shared.token)
			_, err = a.delegated().Put(t.Context(), "k", []byte("late"))
			wantStale(t, err, a.token, shared.token)
			if got, want := s.value("k"), "1"; got != want {
				t.Errorf("k is %s, want %s", got, want)
			}
		})
	}
}

// An exclusive holder fences off the shared holders before it, and can write although they have
// used the fence.
func TestExclusiveHolderFencesReadersBefore(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	first, second := s.share(), s.share()
	claimed, idle := first.reader, second.reader
	if err := claimed.Advance(t.Context()); err != nil {
		t.Fatal(err)
	}

	first.end()
	second.end()
	writer := s.lock()
	mustPut(t, writer.owned, "k", "1")
	if got, want := s.fence(), keys.FenceValueOf(writer.token); got != want {
		t.Errorf("fence %s, want %s", got, want)
	}

	for what, operate := range readOperations() {
		wantStale(t, operate(t.Context(), claimed), first.token, writer.token)
		if err := operate(t.Context(), idle); !errors.Is(err, fencing.ErrStale) {
			t.Errorf("%s of a reader that comes late: got %v, want ErrStale", what, err)
		}
	}
	if got, want := s.fence(), keys.FenceValueOf(writer.token); got != want {
		t.Errorf("readers moved the fence to %s, want %s", got, want)
	}
}

// A reader whose claim is gone is refused, even if there is no newer holder.
func TestReaderWithoutAClaimIsRefused(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	c := s.share()
	r := c.reader
	if err := r.Advance(t.Context()); err != nil {
		t.Fatal(err)
	}

	c.end()
	for what, operate := range readOperations() {
		if err := operate(t.Context(), r); !errors.Is(err, fencing.ErrNotHeld) || errors.Is(err, fencing.ErrStale) {
			t.Errorf("%s: got %v, want ErrNotHeld", what, err)
		}
	}
}
