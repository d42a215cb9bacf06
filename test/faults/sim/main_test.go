//go:build system

package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/faults/sim/patch"
	"github.com/fencelock/fencelock/test/faults/sim/probe"
)

// shared holds the values that are too expensive for each test to build for itself.
var shared struct {
	once      sync.Once
	simulator *simulator
	err       error
}

// group is a part of the gate that also has a test of its own, for the mutants to name. Its seeds run only once.
type group struct {
	trials []trial
	sum    *totals
}

var (
	formerLeaderGroup = group{trials: formerLeader()}
	fiveMembersGroup  = group{trials: fiveMembers()}
	mixedTimingsGroup = group{trials: mixedTimings()}
	accountsGroup     = group{trials: slices.DeleteFunc(general(), func(t trial) bool { return !aimsAtAccounts(t) })}
)

func aimsAtAccounts(t trial) bool {
	return slices.ContainsFunc(t.flags, func(flag string) bool { return strings.HasPrefix(flag, "-workload=accounts") })
}

func TestMain(m *testing.M) {
	m.Run()
	if shared.simulator != nil {
		shared.simulator.close()
	}
}

func sharedSimulator(t *testing.T) *simulator {
	shared.once.Do(func() {
		t.Chdir("../../..")
		shared.simulator, shared.err = build(context.Background(), os.Getenv("MUTANT_OVERLAY")) // see test/faults/mutants
	})
	if errors.Is(shared.err, patch.ErrUnsupported) {
		skip.Test(t, "%v", shared.err)
	}
	require.NoError(t, shared.err)
	return shared.simulator
}

// runTrials fails the test if one of the trials breaks a promise.
func runTrials(t *testing.T, all []trial) *totals {
	t.Helper()
	sum := sharedSimulator(t).search(t.Context(), slices.Values(all), runtime.NumCPU(), true, t.Output())
	require.NoError(t, sum.checkPromises())
	return sum
}

// run fails the test if one of the group's seeds breaks a promise, or if they all miss one of the wanted marks.
func (g *group) run(t *testing.T, wanted ...string) *totals {
	t.Helper()
	if g.sum == nil {
		g.sum = runTrials(t, g.trials)
	}

	for _, mark := range wanted {
		if g.sum.reached[mark].times == 0 && os.Getenv("MUTANT_OVERLAY") == "" { // only a broken promise kills a mutant
			t.Errorf("%s: got it in no seed, want at least one", mark)
		}
	}
	return g.sum
}

// After a change to the product, this reports which knobs and marks need updating, without building the simulator.
func TestProbesFitTheSource(t *testing.T) {
	marks := require.Must(patch.FindMarks("../../.."))(t)
	for _, name := range []string{probe.WatchEnded, probe.WatchPaused, probe.WatchCongested} {
		if !slices.ContainsFunc(marks, func(m patch.Mark) bool { return m.Name == name }) {
			t.Errorf("got no mark %q, which package storm relies on", name)
		}
	}

	_, err := patch.Write(t.Context(), "../../..", t.TempDir(), "", patch.Probes{Knobs: knobs(), Marks: marks})
	if errors.Is(err, patch.ErrUnsupported) {
		skip.Test(t, "%v", err)
	}
	require.NoError(t, err)
}

// The files with the tag "sim" compile only with the patched standard library, so "make check" cannot vet them.
func TestVet(t *testing.T) {
	root := require.Must(filepath.Abs("../../.."))(t)
	marks := require.Must(patch.FindMarks(root))(t)
	overlay, err := patch.Write(t.Context(), root, t.TempDir(), "", patch.Probes{Knobs: knobs(), Marks: marks})
	if errors.Is(err, patch.ErrUnsupported) {
		skip.Test(t, "%v", err)
	}
	require.NoError(t, err)

	vet := exec.CommandContext(t.Context(), "go", "vet", "-tags=sim", "-overlay="+overlay,
		"./bubble", "./storm", "../chaos/history", "../chaos/traffic")
	vet.Env = append(vet.Environ(), "CGO_ENABLED=0", "GOGC=400")
	if out, err := vet.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}

func TestGate(t *testing.T) {
	sum := runTrials(t, slices.DeleteFunc(general(), aimsAtAccounts))
	sum.merge(accountsGroup.run(t))
	sum.merge(formerLeaderGroup.run(t))
	sum.merge(fiveMembersGroup.run(t))
	sum.merge(mixedTimingsGroup.run(t))
	t.Logf("\n%v", sum)
	require.NoError(t, sum.checkReach())
}

// Commits over HTTP and Go's updates move money between the same accounts, and none is created or lost.
func TestTransfersOverHTTP(t *testing.T) {
	accountsGroup.run(t, acknowledgedCommit, overtakenCommit, abandonedCommit)
}

// A leader that wakes from a pause, or is taken for dead, neither ends nor renews leases behind its successor's back.
func TestFormerLeader(t *testing.T) {
	formerLeaderGroup.run(t, droppedRevocation, refusedRenewal, fastElection, twoLeaders)
}

// A former leader renews no lease for a follower that is cut off with it, and two members of five confirm nobody.
func TestFiveMembers(t *testing.T) {
	fiveMembersGroup.run(t, leaderWithFollower, refusedRenewal)
}

// No member promises a holder more time than the others honor, although their election timeouts differ and change.
func TestMixedTimings(t *testing.T) {
	mixedTimingsGroup.run(t, changedTiming, raisedTTL)
}

// A seed without a job does not pass the gate, and the error names only what it has missed.
func TestMissedMarks(t *testing.T) {
	const missed, reached = "once: a success is recorded", "leases: a follower forwards a renewal"
	err := runTrials(t, trials(1, 1, "-for=10s", "-dense=taken", "-faults=compaction", "-workload=office", "-ttl=2s")).checkReach()
	if err == nil || !strings.Contains(err.Error(), missed) || strings.Contains(err.Error(), reached) {
		t.Errorf("got %v, want an error that names %q and not %q", err, missed, reached)
	}
}

func TestSeedsRepeat(t *testing.T) {
	s := sharedSimulator(t)
	digests := map[string]bool{}
	for _, quiet := range trials(1, 2, "-for=20s", "-dense=free", "-knobs=all") {
		first, err := s.run(t.Context(), quiet, nil)
		require.NoError(t, err)
		second, err := s.run(t.Context(), trial{quiet.seed, append(quiet.flags, "-logs")}, nil)
		require.NoError(t, err)

		if first.digest() != second.digest() {
			t.Errorf("seed %d: got the histories %s and %s, want the same", quiet.seed, first.digest(), second.digest())
		}
		digests[first.digest()] = true
	}

	if len(digests) != 2 {
		t.Errorf("two seeds gave %d different histories, want 2", len(digests))
	}
}
