// This file builds members that can be slowed down, and members and clients whose safeguards can be turned off. The
// product has no such settings, so the go command gets the changed source as an overlay.

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
)

// repository is the root of the source tree. The command runs in its own directory.
const repository = "../.."

// safeguard names a row of the table in README.md.
type safeguard string

const (
	writeLimit     safeguard = "the limit on writes"
	urgentSlots    safeguard = "slots for urgent writes"
	budget         safeguard = "the budget for duplicates"
	refusalBackoff safeguard = "the backoff after a refusal"
	refusalDelay   safeguard = "the delay after a refusal"
	slowDelay      safeguard = "the delay after a slow response"
	starvedDelay   safeguard = "the delay in a starved client"
	staying        safeguard = "staying with a slow member"
	renewalLimit   safeguard = "the limit on renewals"
	shedding       safeguard = "refusing new work"
)

// switches say how to turn each safeguard off. Each replaces the expression "on" with "off", and "before" makes the match unique.
var switches = []struct {
	safeguard             safeguard
	file, before, on, off string
}{
	{writeLimit, "internal/engine/conn/conn.go", "[Sheddable] = semaphore.NewWeighted(", "maxWrites", "int64(1 << 30)"},
	{urgentSlots, "internal/engine/conn/conn.go", "[Urgent] = ", "semaphore.NewWeighted(maxWrites)", "c.writes[Sheddable]"},
	{budget, "internal/engine/conn/overload.go", "|| ", "c.budget.Allow()", "true"},
	{refusalBackoff, "internal/engine/conn/duplicates.go", "backoff.Max = ", "OverloadBackoff", "0"},
	{refusalBackoff, "internal/engine/sessiontxn/committer.go", ", ", "conn.OverloadBackoff", "0"},
	{refusalBackoff, "internal/engine/sessiontxn/committer.go", "= ", "conn.OverloadBackoff/2", "0"},
	{refusalDelay, "internal/engine/conn/hedge.go", "if ", "c.refusedRecently()", "false"},
	{slowDelay, "internal/engine/conn/hedge.go", "minHedgeDelay, min(slowFactor*", "c.latency.recent()", "0"},
	{starvedDelay, "internal/engine/conn/duplicates.go", "; ", "queued > starved", "false"},
	{staying, "internal/engine/conn/hedge.go", "if ", "!overloaded && !errors.Is(a.err, ErrOverloaded) && !slow", "true"},
	{renewalLimit, "internal/engine/lease/renewer.go", "NewWeighted(", "int64(maxBatches * maxBatch)", "1 << 30"},
	{shedding, "cluster/overload.go", "return ", "s.backlogTooLong()", "false"},
}

// overlay holds the text of changed and added files, by their paths in the repository.
type overlay map[string]string

func newOverlay() overlay {
	o := overlay{"cluster/internal/etcdinternals/slowapply.go": readFile("testdata/overlay/slowapply.go")}
	const lastUseOfApplier = "etcdinternals.CheckLeasesOnce(n.Server)"
	o.replace("cluster/internal/node/node.go", lastUseOfApplier, lastUseOfApplier+"; etcdinternals.InstallSlowApplier(n.Server)")

	for _, s := range switches {
		o.replace(s.file, s.before+s.on, fmt.Sprintf("%swithout(%q, %s, %s)", s.before, s.safeguard, s.off, s.on))
		dir := path.Dir(s.file)
		o[dir+"/without.go"] = strings.Replace(readFile("testdata/overlay/without.go"), "PACKAGE", path.Base(dir), 1)
	}
	return o
}

func (o overlay) replace(file, old, replacement string) {
	if o[file] == "" {
		o[file] = readFile(filepath.Join(repository, file))
	}
	if n := strings.Count(o[file], old); n != 1 {
		check(fmt.Errorf("%s contains %q %d times, want once: update test/bench/overlay.go", file, old, n))
	}
	o[file] = strings.Replace(o[file], old, replacement, 1)
}

// build puts the programs fencelock and bench in dir. They read which safeguards are off from the file "without" there.
func (o overlay) build(dir string) {
	replacements := map[string]string{}
	for file, text := range o {
		changed := filepath.Join(dir, strings.ReplaceAll(file, "/", "-"))
		check(os.WriteFile(changed, []byte(text), 0o600))
		replacements[must(filepath.Abs(filepath.Join(repository, file)))] = changed
	}
	index := filepath.Join(dir, "overlay.json")
	check(os.WriteFile(index, must(json.Marshal(map[string]any{"Replace": replacements})), 0o600))

	for _, source := range []string{repository + "/cmd/fencelock", "."} {
		out, err := exec.Command("go", "build", "-C", source, "-overlay", index, "-o", dir).CombinedOutput()
		check(err, "build with the overlay", strings.ReplaceAll(string(out), "\n", " "))
	}
}

func readFile(name string) string { return string(must(os.ReadFile(name))) }
