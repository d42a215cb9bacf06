//go:build sim

// Storm is one run of the simulator: three or five members, a gateway and some clients, under the faults of
// one seed. It prints its record as one line of JSON. Package sim builds and starts it, and checks the record.
//
// A run has four phases:
//
//  1. The clients do the traffic of the chaos suite, while faults begin and end.
//  2. All faults are healed. The clients stop working, but keep their sessions.
//  3. One more client takes every lock, which a forgotten claim would prevent, and reads everything.
//  4. All clients close. When their leases are gone, the state of the members is recorded.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime/pprof"
	"time"

	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/fencelock/fencelock/test/faults/chaos/checks"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/sim/bubble"
	"github.com/fencelock/fencelock/test/faults/sim/probe"
	"github.com/fencelock/fencelock/test/faults/sim/record"
)

// options are the flags, which package sim describes.
type options struct {
	seed     uint64
	duration time.Duration
	faults   string
	workload string
	ttl      time.Duration
	dense    string
	size     int // the number of members
	timings  string
	logs     bool
}

// overtime is how long a run may take after its last fault.
const overtime = 15 * time.Minute

func main() {
	var opts options
	flag.Uint64Var(&opts.seed, "seed", 1, "")
	flag.DurationVar(&opts.duration, "for", 2*time.Minute, "")
	flag.StringVar(&opts.faults, "faults", "", "")
	flag.StringVar(&opts.workload, "workload", "", "")
	flag.DurationVar(&opts.ttl, "ttl", 0, "")
	flag.BoolVar(&opts.logs, "logs", false, "")
	flag.StringVar(&opts.dense, "dense", "", "")
	flag.IntVar(&opts.size, "members", 0, "")
	flag.StringVar(&opts.timings, "timings", "", "")
	flag.String("knobs", "", "") // their values are in the environment
	flag.Parse()

	wal.SegmentSizeBytes = 1 << 20 // instead of 64 MB, which would be copied at each kill
	installProxies()
	bubble.Run(opts.seed, func(network *bubble.Network) int {
		w := newWorld(network, opts)
		probe.OnMark = w.recordPostponement
		time.AfterFunc(opts.duration+overtime, func() { w.abort("the run does not end") })
		w.run()
		return w.finish()
	})
}

func (w *world) run() {
	w.startCluster()
	w.observer = newObserver(w)

	working, stopWork := context.WithCancel(context.Background())
	w.working = working
	for _, c := range w.clients {
		w.startClient(c)
	}
	if w.timings == "mixed" {
		time.Sleep(w.longestTTL() / 2) // the first leader renews some leases before a fault replaces it
	}
	w.runFaults()
	stopWork()

	w.awaitClients(func(c *clientHost) <-chan struct{} { return c.idle })
	w.readEverything()
	close(w.closing)
	w.awaitClients(func(c *clientHost) <-chan struct{} { return c.exited })
	w.end = w.observer.finalFacts()
}

// abort ends a run that cannot go on.
func (w *world) abort(format string, args ...any) {
	w.aborted = fmt.Sprintf(format, args...)
	if w.logs {
		_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 1)
	}
	os.Exit(w.finish())
}

// finish prints the record of the run, and returns the exit code.
func (w *world) finish() int {
	input := checks.Input{
		Faults:   w.injected,
		End:      w.end,
		TTL:      w.longestTTL(),
		Election: w.longestElection(),
		Drift:    w.fastestClock(),
		Store:    &w.store,
	}
	run := record.Run{
		Setup:     w.describe(),
		FaultTime: w.duration,
		Histories: w.histories,
		Input:     input,
		Notes:     w.notes,
		Reached:   probe.Counts(),
		Aborted:   w.aborted,
		Ended:     history.Now(),
	}

	if err := json.NewEncoder(os.Stdout).Encode(run); err != nil {
		log.Fatal(err)
	}
	return 0
}

// recordPostponement tells the checks when a client has put off watching its claims, which no fault needs to explain.
func (w *world) recordPostponement(mark string) {
	if mark != probe.WatchEnded && mark != probe.WatchPaused && mark != probe.WatchCongested {
		return
	}
	for _, c := range w.clients {
		if c.process != bubble.Current() {
			continue
		}

		now := history.Now()
		if mark != probe.WatchEnded {
			w.store.Postponements = append(w.store.Postponements, history.Postponement{Client: c.life(), Began: c.sleepBegan, Ended: now})
		}
		c.sleepBegan = now
	}
}

// note adds a line to the timeline.
func (w *world) note(lock, format string, args ...any) {
	w.notes = append(w.notes, record.Line{At: history.Now(), Lock: lock, Who: "store", Text: fmt.Sprintf(format, args...)})
}

func pick[T any](from ...T) T { return from[rand.IntN(len(from))] }

func oneIn(n int) bool { return rand.IntN(n) == 0 }

// upTo returns a random duration below a randomly chosen bound, so that short and long durations both occur.
func upTo(limits ...time.Duration) time.Duration { return rand.N(pick(limits...)) }
