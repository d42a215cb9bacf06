// Mutants shows that the tests guard the promises of the README. Each mutant is a small source
// change that breaks one of those promises (see list.go), and names the tests that must then fail.
// The command runs those tests, and then test/faults/chaos on the few mutants that it must find as well:
//
//	go run ./test/faults/mutants [-run REGEX] [-parallel N] [-chaos=false | -tests=false | -sim [-seeds N]]
//
// The source is never modified. The go command reads the changes through -overlay, and the
// tests of the clients for Python, JavaScript and Java run in a changed copy of their folder.
//
// # What counts as a kill
//
// A test must first pass without the mutant, and then fail with a message of its own. A test
// binary that times out or crashes kills nothing, because any bug could do that, and so could
// a busy machine. But no program can tell an assertion from a test that has merely timed
// out. So each line of the output shows the test's first message. If the message reports a
// timeout, check that the mutant really is one that should stop all progress.
//
// Mutants exits with 1 unless all are killed. With -sim, survivors are only counted: the
// simulator does not claim to find every mutant.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// options are the command's flags.
type options struct {
	which             string
	tests, chaos, sim bool
	seeds, parallel   int
	timeout           time.Duration
}

func main() {
	var opts options
	flag.StringVar(&opts.which, "run", "", "run only mutants whose names match this regular expression")
	flag.BoolVar(&opts.tests, "tests", true, "run the tests that must kill each mutant")
	flag.BoolVar(&opts.chaos, "chaos", true, "run test/faults/chaos on the mutants that it must kill")
	flag.BoolVar(&opts.sim, "sim", false, "instead, run the simulator on each mutant that is linked into it")
	flag.IntVar(&opts.seeds, "seeds", 0,
		"with -sim: only the first so many seeds of its gate; default: all, which take two minutes for each survivor")
	flag.IntVar(&opts.parallel, "parallel", runtime.NumCPU(), "mutants at the same time; runs of test/faults/chaos are always alone")
	flag.DurationVar(&opts.timeout, "timeout", 15*time.Minute,
		"how long one run of a test, of test/faults/chaos or of the simulator may take")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := runMutants(ctx, opts); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func runMutants(ctx context.Context, opts options) error {
	which, err := regexp.Compile(opts.which)
	if err != nil {
		return err
	}
	chosen := slices.DeleteFunc(mutants(), func(m mutant) bool { return !which.MatchString(m.name) })

	r, err := newRunner(ctx, opts.timeout)
	if err != nil {
		return err
	}
	defer r.close()

	var rounds []round
	if opts.sim {
		linked, err := r.linkedIntoSim(chosen)
		if err != nil {
			return err
		}
		fmt.Printf("the simulator can run %d of %d mutants\n", len(linked), len(chosen))
		rounds = append(rounds, round{"sim", linked, opts.parallel, r.sim(opts.seeds)})
	}
	if opts.tests && !opts.sim {
		rounds = append(rounds, round{"tests", chosen, opts.parallel, r.tests()})
	}
	if opts.chaos && !opts.sim {
		// A run that has to share the processors finds violations without a mutant.
		withChaos := slices.DeleteFunc(slices.Clone(chosen), func(m mutant) bool { return m.chaos == nil })
		rounds = append(rounds, round{"chaos", withChaos, 1, r.chaos()})
	}

	judged, failed := 0, 0
	for _, rd := range rounds {
		counts := rd.run(ctx, r)
		judged += len(rd.mutants)
		failed += counts[notJudged]
		if !opts.sim {
			failed += counts[survived] + counts[timedOut] + counts[crashed]
		}
	}

	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case judged == 0:
		return errors.New("there is no such mutant")
	case failed > 0:
		return fmt.Errorf("%d of %d runs have not killed their mutant", failed, judged)
	}
	return nil
}

// round runs one detector on some mutants.
type round struct {
	name     string
	mutants  []mutant
	parallel int
	detector detector
}

// run prints a line for each mutant as soon as its verdict is known, and then a summary.
func (rd round) run(ctx context.Context, r *runner) map[outcome]int {
	began := time.Now()
	counts := map[outcome]int{}

	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(max(rd.parallel, 1))
	for _, m := range rd.mutants {
		group.Go(func() error {
			if ctx.Err() != nil {
				return nil
			}

			began := time.Now()
			v := r.evaluate(rd.detector, m)

			mu.Lock()
			defer mu.Unlock()
			if ctx.Err() == nil {
				counts[v.outcome]++
				fmt.Printf("%5.1f s  %s: %s: %s\n", time.Since(began).Seconds(), m.name, v.outcome, v.text)
			}
			return nil
		})
	}
	_ = group.Wait()

	fmt.Printf("%s: %d mutants in %v: %d killed, %d survived, %d timed out, %d crashed, %d not judged\n",
		rd.name, len(rd.mutants), time.Since(began).Round(time.Second),
		counts[killed], counts[survived], counts[timedOut], counts[crashed], counts[notJudged])
	return counts
}
