// Sim runs the real members, clients and HTTP API under faults, in virtual time. A seed decides
// everything that happens, so any failure can be replayed:
//
//	go run ./test/sim -minutes 10      new seeds on all cores, for ten minutes
//	go run ./test/sim -seed 4711       one seed, with the history that led to its failure
//
// It runs from the top of the repository. The traffic, the histories and the checks are those of
// test/chaos. Package storm is one run, package bubble its virtual time and network, and package patch
// the copy of Go's runtime that they need. That ties the simulator to one release of Go, on Linux.
//
// A seed gives the same history only with the same source and the same version of Go.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/fencelock/fencelock/test/chaos/traffic"
)

// options are the command's flags.
type options struct {
	minutes  float64
	seed     uint64
	first    uint64
	seeds    int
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
	flag.IntVar(&opts.parallel, "parallel", runtime.NumCPU(), "seeds at the same time")
	flag.BoolVar(&opts.failFast, "failfast", false, "stop at the first seed that fails")
	flag.StringVar(&opts.overlay, "overlay", "", "build with these replacements of source files, as go build -overlay does")
	flag.BoolVar(&opts.all, "all", false, "with -seed: print the whole history")
	flag.BoolVar(&opts.logs, "logs", false, "with -seed: print the members' logs")
	flag.Duration("for", 2*time.Minute, "virtual time under faults, for each seed")
	flag.Duration("ttl", 0, "TTL of the sessions; default: the seed chooses")
	flag.String("faults", "", "regular expression for the kinds of faults; default: the seed chooses half of all")
	flag.String("workload", "", strings.Join(traffic.SimWorkloads(), ", ")+"; default: the seed chooses some")
	flag.Parse()
	flag.Visit(func(f *flag.Flag) {
		if slices.Contains([]string{"for", "ttl", "faults", "workload"}, f.Name) {
			opts.storm = append(opts.storm, "-"+f.Name, f.Value.String())
		}
	})

	if name := flag.Lookup("workload").Value.String(); name != "" && !slices.Contains(traffic.SimWorkloads(), name) {
		fmt.Fprintf(os.Stderr, "sim: there is no workload %q: want one of %q\n", name, traffic.SimWorkloads())
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := simulate(ctx, opts); err != nil {
		fmt.Fprintln(os.Stderr, "sim:", err)
		os.Exit(1)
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
	return search(ctx, s, opts)
}

// replay runs one seed, and shows its history.
func replay(ctx context.Context, s *simulator, opts options) error {
	v, err := s.run(ctx, opts.seed, os.Stdout, append(opts.storm, fmt.Sprint("-logs=", opts.logs))...)
	if err != nil {
		return err
	}
	v.printTimeline(opts.all)
	fmt.Printf("seed %d: %s\n", opts.seed, v.Setup)
	fmt.Printf("%d operations, %d faults, history %s\n", len(v.Input.Ops), len(v.Input.Faults), v.digest())
	v.printViolations()
	if len(v.violations) > 0 {
		return errors.New("a promise was broken")
	}
	return nil
}

// totals adds up the runs of a search.
type totals struct {
	seeds, failed      int
	operations, faults int
	stormy             time.Duration
}

// search runs one seed after the other until the time is up.
func search(ctx context.Context, s *simulator, opts options) error {
	first := cmp.Or(opts.first, 1+rand.Uint64N(1e9))
	next := first
	fmt.Printf("seeds from %d on, %d at a time, for at most %v minutes\n", first, opts.parallel, opts.minutes)
	end := time.Now().Add(time.Duration(opts.minutes * float64(time.Minute)))

	building := processorTime()
	var mu sync.Mutex
	var sum totals
	take := func() (seed uint64, ok bool) {
		mu.Lock()
		defer mu.Unlock()
		next++
		enough := opts.seeds > 0 && next-first > uint64(opts.seeds) || opts.failFast && sum.failed > 0
		return next - 1, !enough && ctx.Err() == nil && time.Now().Before(end)
	}
	var workers sync.WaitGroup
	for range opts.parallel {
		workers.Go(func() {
			for seed, ok := take(); ok; seed, ok = take() {
				v, err := s.run(ctx, seed, nil, opts.storm...)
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
					fmt.Printf("FAIL %v\n     %s    # history %s\n", err, replayCommand(seed, opts), v.digest())
				}
				mu.Unlock()
			}
		})
	}
	workers.Wait()

	fmt.Printf("%d seeds: %.1f virtual hours under %d faults, %d operations, in %v of processor time\n",
		sum.seeds, sum.stormy.Hours(), sum.faults, sum.operations, (processorTime() - building).Round(time.Second))
	if sum.failed > 0 {
		return fmt.Errorf("%d of %d seeds failed", sum.failed, sum.seeds)
	}
	return ctx.Err()
}

func (t *totals) add(v verdict) {
	t.seeds++
	t.operations += len(v.Input.Ops)
	t.faults += len(v.Input.Faults)
	t.stormy += v.Stormy
}

func replayCommand(seed uint64, opts options) string {
	words := []string{"go run ./test/sim -seed", fmt.Sprint(seed)}
	for i := 0; i < len(opts.storm); i += 2 {
		words = append(words, fmt.Sprintf("%s '%s'", opts.storm[i], opts.storm[i+1]))
	}
	if opts.overlay != "" {
		words = append(words, "-overlay", opts.overlay)
	}
	return strings.Join(words, " ")
}
