package main

import (
	"errors"
	"os"
	"runtime"
	"testing"

	"github.com/fencelock/fencelock/test/require"
	"github.com/fencelock/fencelock/test/sim/patch"
	"github.com/fencelock/fencelock/test/skip"
)

func newSimulator(t *testing.T) *simulator {
	t.Chdir("../..")
	s, err := build(t.Context(), os.Getenv("MUTANT_OVERLAY")) // see test/mutants
	if errors.Is(err, patch.ErrUnsupported) {
		skip.Test(t, "%v", err)
	}
	require.NoError(t, err)
	t.Cleanup(s.close)
	return s
}

// searchSeeds runs the first n seeds with some flags.
func searchSeeds(t *testing.T, s *simulator, n int, flags ...string) {
	t.Helper()
	opts := options{first: 1, seeds: n, minutes: 15, parallel: runtime.NumCPU(), failFast: true, storm: flags}
	require.NoError(t, search(t.Context(), s, opts))
}

func TestSeedsRepeat(t *testing.T) {
	s := newSimulator(t)
	digests := map[string]bool{}
	for seed := range uint64(2) {
		first, err := s.run(t.Context(), seed+1, nil)
		require.NoError(t, err)
		second, err := s.run(t.Context(), seed+1, nil, "-logs")
		require.NoError(t, err)
		if first.digest() != second.digest() {
			t.Errorf("seed %d: got the histories %s and %s, want the same", seed+1, first.digest(), second.digest())
		}
		digests[first.digest()] = true
	}
	if len(digests) != 2 {
		t.Errorf("two seeds gave %d different histories, want 2", len(digests))
	}
}

// A leader that wakes from a pause neither ends nor renews leases behind its successor's back.
func TestFormerLeader(t *testing.T) {
	s := newSimulator(t)
	searchSeeds(t, s, 20, "-faults", "^pause$", "-ttl", "3s", "-workload", "office")
	searchSeeds(t, s, 40, "-faults", "with a pause", "-ttl", "15s", "-workload", "office")
}
