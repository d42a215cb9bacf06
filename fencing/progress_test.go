package fencing_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/fencelock/fencelock/fencing"
)

// Two locks that are taken under the same outer locks do not get each other's progress, however deeply they are nested.
func TestSiblingsHaveTheirOwnProgress(t *testing.T) {
	outer := t.Context()
	for depth := range 8 {
		var busy, silent bool
		ctx := fencing.WithProgress(outer, func() { busy = true })
		fencing.WithProgress(outer, func() { silent = true })

		fencing.Progress(ctx)
		if !busy || silent {
			t.Errorf("under %d locks: got progress %v for the lock and %v for its sibling, want true and false", depth, busy, silent)
		}
		outer = fencing.WithProgress(outer, func() {})
	}
}

// Clients of two clusters may be given the same sequencer. Each holder gets progress until its own lock ends.
func TestHoldersOfTheSameSequencer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seq := fencing.Sequencer{Lock: "twice", Token: 1}
		var first, second int
		ctx, unlockFirst := context.WithCancel(t.Context())
		fencing.WithProgress(ctx, func() { first++ }, seq)
		fencing.WithProgress(t.Context(), func() { second++ }, seq)

		fencing.ReportProgress(seq)
		unlockFirst()
		synctest.Wait()
		fencing.ReportProgress(seq)

		if first != 1 || second != 2 {
			t.Errorf("got %d reports for the lock that has ended and %d for the other, want 1 and 2", first, second)
		}
	})
}

// BenchmarkProgress measures what a fence adds to a write under a row's lock, within a job that has a limit.
func BenchmarkProgress(b *testing.B) {
	job, row := fencing.Sequencer{Lock: "job", Token: 1}, fencing.Sequencer{Lock: "row", Token: 2}
	ctx := fencing.WithProgress(b.Context(), func() {}, job)
	ctx = fencing.NewContext(fencing.NewContext(ctx, job), row)

	b.ReportAllocs()
	for b.Loop() {
		fencing.Progress(ctx)
		fencing.ReportProgress(row)
	}
}

func TestEndedHolderIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		held := []fencing.Sequencer{{Lock: "ended/a", Token: 1}, {Lock: "ended/b", Token: 2}}
		ctx, unlock := context.WithCancel(t.Context())
		fencing.WithProgress(ctx, func() {}, held...)

		unlock()
		synctest.Wait()
		for _, seq := range held {
			if fencing.IsRegistered(seq) {
				t.Errorf("got an entry for %v after its end, want none", seq)
			}
		}
	})
}
