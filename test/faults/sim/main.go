// Sim runs the real members, clients and HTTP API under faults, in virtual time. A seed decides
// everything that happens, so any failure can be replayed:
//
//	go run ./test/faults/sim -minutes 10      new seeds on all cores, for ten minutes
//	go run ./test/faults/sim -seed 4711       one seed, with the history that led to its failure
//	go run ./test/faults/sim -gate            the fixed seeds that go test runs
//
// It runs from the top of the repository. The traffic, the histories and the checks are those of
// test/faults/chaos. Package storm is one run, package bubble its virtual time and network, and package patch
// the copy of Go's runtime that they need. That ties the simulator to one release of Go, on Linux.
//
// A run proves nothing about code that it has not reached. So a seed also turns knobs, which are constants
// of the product that hide rare paths (knobs.go), and each run counts how often it passes the marks, which
// are places that matter (marks.go). Both are edits to a copy of the source; in the product, a mark is a comment.
// The gate fails if none of its seeds reaches a mark.
//
// A seed gives the same history only with the same source and the same version of Go.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
)

// options are the command's flags.
type options struct {
	minutes  float64
	seed     uint64
	first    uint64
	seeds    int
	gate     bool
	parallel int
	failFast bool
	overlay  string
	all      bool
	logs     bool
	storm    []string // the flags that change a run
}

func main() {
	var opts options
	flag.Float64Var(&opts.minutes, "minutes", 1, "real time for which to start new seeds")
	flag.Uint64Var(&opts.seed, "seed", 0, "replay this seed, and print the history near its first violation")
	flag.Uint64Var(&opts.first, "first", 0, "the first seed; default: a random one")
	flag.IntVar(&opts.seeds, "seeds", 0, "stop after this many seeds; default: no limit")
	flag.BoolVar(&opts.gate, "gate", false, "run the fixed seeds of the gate; without -overlay and -seeds, fail if they miss a mark")
	flag.IntVar(&opts.parallel, "parallel", runtime.NumCPU(), "seeds at the same time")
	flag.BoolVar(&opts.failFast, "failfast", false, "stop at the first seed that fails")
	flag.StringVar(&opts.overlay, "overlay", "", "build with these replacements of source files, as go build -overlay does")
	flag.BoolVar(&opts.all, "all", false, "with -seed: print the whole history")
	flag.BoolVar(&opts.logs, "logs", false, "with -seed: print the members' logs")

	flag.Duration("for", 2*time.Minute, "virtual time under faults, for each seed")
	flag.Duration("ttl", 0, "TTL of the sessions; default: the seed chooses")
	flag.String("members", "", "3 or 5; default: 5 for one seed in three")
	flag.String("timings", "", "equal, or mixed: members choose at each restart; default: mixed for one seed in three")
	flag.String("faults", "", "regular expression for the kinds of faults; default: the seed chooses half of all")
	flag.String("workload", "", "some of "+strings.Join(traffic.SimWorkloads(), ",")+"; default: the seed chooses some")
	flag.String("knobs", "", "all or none: which constants of the product get other values; default: the seed chooses")
	flag.String("dense", "", "far more faults than any seed would choose, while locks are mostly taken or mostly free: taken or free")

	flag.Parse()
	forStorm := []string{"for", "ttl", "members", "timings", "faults", "workload", "knobs", "dense"}
	flag.Visit(func(f *flag.Flag) {
		if slices.Contains(forStorm, f.Name) {
			opts.storm = append(opts.storm, "-"+f.Name+"="+f.Value.String())
		}
	})

	checkFlag("members", []string{"3", "5"})
	checkFlag("timings", []string{"equal", "mixed"})
	checkFlag("workload", traffic.SimWorkloads())
	checkFlag("knobs", []string{"all", "none"})
	checkFlag("dense", []string{"taken", "free"})

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := simulate(ctx, opts); err != nil {
		fmt.Fprintln(os.Stderr, "sim:", err)
		os.Exit(1)
	}
}

// checkFlag exits unless a flag is empty, or is a comma-separated list of valid words.
func checkFlag(name string, valid []string) {
	for word := range strings.SplitSeq(flag.Lookup(name).Value.String(), ",") {
		if word != "" && !slices.Contains(valid, word) {
			fmt.Fprintf(os.Stderr, "sim: -%s: got %q, want one of %q\n", name, word, valid)
			os.Exit(2)
		}
	}
}

func simulate(ctx context.Context, opts options) error {
	s, err := build(ctx, opts.overlay)
	if err != nil {
		return err
	}
	defer s.close()

	if opts.seed != 0 {
		return replay(ctx, s, opts)
	}

	fixed := gate()
	if 0 < opts.seeds && opts.seeds < len(fixed) {
		fixed = fixed[:opts.seeds]
	}
	seeds := slices.Values(fixed)
	if !opts.gate {
		seeds = newSeeds(opts)
	}

	sum := s.search(ctx, seeds, opts.parallel, opts.failFast, os.Stdout)
	fmt.Println(sum)
	if err := cmp.Or(sum.checkPromises(), ctx.Err()); err != nil {
		return err
	}
	if opts.gate && opts.seeds == 0 && opts.overlay == "" { // a mutant may remove a mark, or the way to it
		return sum.checkReach()
	}
	return nil
}

// newSeeds yields one seed after the other, until there are enough or the time is up.
func newSeeds(opts options) iter.Seq[trial] {
	first := cmp.Or(opts.first, 1+rand.Uint64N(1e9))
	fmt.Printf("seeds from %d on, %d at a time, for at most %v minutes\n", first, opts.parallel, opts.minutes)
	end := time.Now().Add(time.Duration(opts.minutes * float64(time.Minute)))

	return func(yield func(trial) bool) {
		for n := 0; (opts.seeds == 0 || n < opts.seeds) && time.Now().Before(end); n++ {
			if !yield(trial{first + uint64(n), opts.storm}) {
				return
			}
		}
	}
}

// replay runs one seed, and shows its history.
func replay(ctx context.Context, s *simulator, opts options) error {
	v, err := s.run(ctx, trial{opts.seed, append(opts.storm, fmt.Sprint("-logs=", opts.logs))}, os.Stdout)
	if err != nil {
		return err
	}

	v.printTimeline(opts.all)
	fmt.Printf("seed %d: %s\n%s\n", opts.seed, v.Setup, describeKnobs(v.knobs))
	fmt.Printf("%d operations, %d faults, history %s\n", len(v.Input.Ops), len(v.Input.Faults), v.digest())
	v.printViolations()

	if len(v.violations) > 0 {
		return errors.New("a promise was broken")
	}
	return nil
}
