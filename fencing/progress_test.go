package fencing_test

import (
	"testing"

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

// BenchmarkProgress measures what a fence adds to a write under a row's lock, within a job that has a limit.
func BenchmarkProgress(b *testing.B) {
	job, row := fencing.Sequencer{Lock: "job", Token: 1}, fencing.Sequencer{Lock: "row", Token: 2}
	ctx := fencing.WithProgress(b.Context(), func() {}, job)
	ctx = fencing.NewContext(fencing.NewContext(ctx, job), row)

	b.ReportAllocs()
	for b.Loop() {
		fencing.Progress(ctx)
		fencing.ProgressOf(row)
	}
}
