//go:build long && linux

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/fencelock/fencelock/test/faults/chaos/faults"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// Like the command, the test binary doubles as the client process, the load generator and Go's worker.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && slices.Contains([]string{clientMode, world.LoadMode, world.WorkerMode}, os.Args[1]) {
		main()
	}
	goleak.VerifyTestMain(m)
}

// Invalid arguments are rejected before anything starts.
func TestWrongUsage(t *testing.T) {
	for _, args := range []string{
		"-minutes 0", "-minutes NaN", "-minutes 10000", "-ttl 1s", "-ttl 31s", "-clients 21", "-together 3",
		"-targets kv,disk", "-workloads queue", "-targets kv,kv", "-workloads accounts",
		"-faults (", "-faults nothing-is-called-so", "-seed x", "report.html", "-clock -overlay x.json", "-idle rust",
	} {
		if _, err := parse(strings.Fields(args), io.Discard); err == nil {
			t.Errorf("%s: no error", args)
		}
	}

	if code := command(context.Background(), []string{"-minutes", "0"}); code != 2 {
		t.Errorf("exit code %d, want 2", code)
	}
}

// make chaos, the soak and the mutants pass no flag, and must get the cluster that users run.
func TestSecureByDefault(t *testing.T) {
	for args, want := range map[string]bool{"": true, "-secure=false": false} {
		if opts, err := parse(strings.Fields(args), io.Discard); err != nil || opts.secure != want {
			t.Errorf("%q: got secure = %v, %v; want %v", args, opts.secure, err, want)
		}
	}
}

// The command printed to repeat a run requests the same run.
func TestRepeat(t *testing.T) {
	opts, err := parse(strings.Fields("-minutes 1.5 -seed 9 -faults leader's -clock -html x"), io.Discard)
	want := `go run ./test/faults/chaos -seed=9 -clock='true' -faults='leader'\''s' -minutes='1.5'`
	if err != nil || opts.repeat != want {
		t.Errorf("got %s, %v; want %s", opts.repeat, err, want)
	}
}

// Every kind runs alone, and leads a pair, before any does so twice. Kinds that disturb
// the same things are never paired, and the same seed repeats everything.
func TestNemesis(t *testing.T) {
	kinds := []faults.Kind{{Name: "a", Takes: []string{"members"}}, {Name: "b", Takes: []string{"members", "network"}},
		{Name: "c", Takes: []string{"clients"}}, {Name: "d"}, {Name: "e", Takes: []string{"network"}}}

	n := newNemesis(7, kinds, 2)
	var order []string
	for cycle := range 3 {
		alone, leads := map[string]int{}, map[string]int{}
		for range kinds {
			one, two := n.round(), n.round()
			if len(one) != 1 || len(two) != 2 || collide(two[0], two[1]) {
				t.Fatalf("cycle %d: got %v, then %v; want one, then two that may meet", cycle, names(one), names(two))
			}
			alone[one[0].Name]++
			leads[two[0].Name]++
			order = append(order, fmt.Sprint(names(one), names(two)))
		}
		if len(alone) != len(kinds) || len(leads) != len(kinds) {
			t.Errorf("cycle %d: alone %v, first of two %v, want each kind once", cycle, alone, leads)
		}
	}

	again := newNemesis(7, kinds, 2)
	for i := range order {
		if got := fmt.Sprint(names(again.round()), names(again.round())); got != order[i] {
			t.Fatalf("with the same seed, round %d: got %s, want %s", i, got, order[i])
		}
	}
}

func names(kinds []faults.Kind) []string {
	var names []string
	for _, k := range kinds {
		names = append(names, k.Name)
	}
	return names
}
