package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"sync"
	"time"

	"github.com/fencelock/fencelock/test/faults/sim/patch"
)

// trial is a seed, with the flags that change its run.
type trial struct {
	seed  uint64
	flags []string // each of the form -name=value
}

// trials returns n consecutive seeds with the same flags.
func trials(first uint64, n int, flags ...string) (all []trial) {
	for i := range uint64(n) {
		all = append(all, trial{first + i, flags})
	}
	return all
}

// command returns the command that replays the trial.
func (t trial) command(overlay string) string {
	words := []string{"go run ./test/faults/sim -seed", fmt.Sprint(t.seed)}
	for _, flag := range t.flags {
		name, value, _ := strings.Cut(flag, "=")
		words = append(words, fmt.Sprintf("%s='%s'", name, value))
	}
	if overlay != "" {
		words = append(words, "-overlay", overlay)
	}
	return strings.Join(words, " ")
}

// search runs trials in their order, some at a time, and reports each failure to out.
func (s *simulator) search(ctx context.Context, all iter.Seq[trial], parallel int, failFast bool, out io.Writer) *totals {
	next, stop := iter.Pull(all)
	defer stop()

	began := processorTime()
	var mu sync.Mutex
	sum := &totals{marks: s.marks, reached: map[string]reach{}}
	take := func() (trial, bool) {
		mu.Lock()
		defer mu.Unlock()
		if ctx.Err() != nil || (failFast && sum.failed > 0) {
			return trial{}, false
		}
		return next()
	}

	var workers sync.WaitGroup
	for range parallel {
		workers.Go(func() {
			for t, ok := take(); ok; t, ok = take() {
				v, err := s.run(ctx, t, nil)
				if ctx.Err() != nil {
					return
				}

				mu.Lock()
				sum.add(v)
				if len(v.violations) > 0 {
					err = errors.New(v.violations[0].String())
				}
				if err != nil {
					sum.failed++
					fmt.Fprintf(out, "FAIL %v\n     %s    # history %s\n", err, t.command(s.overlay), v.digest())
				}
				mu.Unlock()
			}
		})
	}
	workers.Wait()

	sum.cost = processorTime() - began
	return sum
}

// totals adds up the runs of a search.
type totals struct {
	seeds, failed      int
	operations, faults int
	faultTime, cost    time.Duration
	marks              []patch.Mark
	reached            map[string]reach // the counts for each mark
}

// reach says how often a mark was reached, and in how many seeds.
type reach struct{ times, seeds int }

func (t *totals) add(v verdict) {
	t.seeds++
	t.operations += len(v.Input.Ops)
	t.faults += len(v.Input.Faults)
	t.faultTime += v.FaultTime
	for mark, times := range v.Reached {
		t.reached[mark] = reach{t.reached[mark].times + times, t.reached[mark].seeds + 1}
	}
}

// merge adds the runs of another search.
func (t *totals) merge(other *totals) {
	t.seeds += other.seeds
	t.failed += other.failed
	t.operations += other.operations
	t.faults += other.faults
	t.faultTime += other.faultTime
	t.cost += other.cost

	for mark, r := range other.reached {
		t.reached[mark] = reach{t.reached[mark].times + r.times, t.reached[mark].seeds + r.seeds}
	}
}

// String returns the table of what was reached, and a summary.
func (t *totals) String() string {
	var table strings.Builder
	fmt.Fprintf(&table, "%7s %5s  %s\n", "times", "seeds", "reached")
	for _, m := range t.marks {
		r := t.reached[m.Name]
		if r.times == 0 {
			fmt.Fprintf(&table, "%7s %5s  %s\n", "never", "", m.Name)
		} else {
			fmt.Fprintf(&table, "%7d %5d  %s\n", r.times, r.seeds, m.Name)
		}
	}

	fmt.Fprintf(&table, "%d seeds: %.1f virtual hours under %d faults, %d operations, in %v of processor time",
		t.seeds, t.faultTime.Hours(), t.faults, t.operations, t.cost.Round(time.Second))
	return table.String()
}

// checkPromises returns an error if a seed has failed.
func (t *totals) checkPromises() error {
	if t.failed > 0 {
		return fmt.Errorf("%d of %d seeds failed", t.failed, t.seeds)
	}
	return nil
}

// checkReach returns an error that names the marks which no seed has reached.
func (t *totals) checkReach() error {
	var missed []string
	for _, m := range t.marks {
		if t.reached[m.Name].times == 0 {
			missed = append(missed, fmt.Sprintf("%s (%s)", m.Name, m.File))
		}
	}

	if missed != nil {
		return fmt.Errorf("no seed has reached these marks (see sim/marks.go):\n  %s", strings.Join(missed, "\n  "))
	}
	return nil
}
