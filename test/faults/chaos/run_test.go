//go:build release && linux

package main

import (
	"os"
	"testing"
)

// A short run of the faults that need real processes, disks, kernels and databases. The
// simulator covers the others. "go run ./test/faults/chaos" with the printed flags repeats it.
func TestChaos(t *testing.T) {
	chaos(t, "-minutes", "2", "-seed", "2027", "-faults", "^(process|client|cluster|disk|cpu|resource)$|packet|bandwidth|cable")
}

// The faults of the table in docs/design/safeguards.md, "What to expect from a fault", and
// restores, each once and alone.
func TestFaultsAlone(t *testing.T) {
	chaos(t, "-minutes", "3", "-together", "1", "-ttl", "5s", "-faults",
		"^((kill -9|SIGSTOP) of the leader|kill -9 of all members|"+
			"(a follower|the leader) (is cut off|cannot (receive from|send to) its peers)|"+
			"a member is replaced|.*'s disk.*|all disks are lost.*)$")
}

// Slow disks cost idle holders nothing, with TLS and users, and beside a few busy clients.
func TestSlowSyncs(t *testing.T) {
	chaos(t, "-faults", "^slow$", "-together", "1", "-minutes", "4", "-ttl", "15s",
		"-clients", "3", "-targets", "kv", "-workloads", "counter")
}

// A revocation forces no commit of the database, and must survive a power cut all the same.
func TestPowerCutAfterRevocations(t *testing.T) {
	chaos(t, "-faults", "after many revocations", "-together", "1", "-minutes", "1", "-idle=", "-targets", "kv")
}

func chaos(t *testing.T, args ...string) {
	if os.Getenv("TEST_STRICT") == "true" {
		args = append(args, "-strict")
	}
	if code := command(t.Context(), args); code != 0 {
		t.Errorf("exit code %d, want 0: see above", code)
	}
}
