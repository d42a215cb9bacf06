// Package probe is what the simulator's copy of the product calls, once package patch has edited it.
// The product itself does not import it.
//
// Nothing here waits, draws a random number or uses a map while a run is under way, so a new mark does
// not change the history of any seed. A bubble runs one goroutine at a time, so there is no mutex.
package probe

import (
	"os"
	"strconv"
)

// Variable returns the name of the environment variable that holds a knob's value, in decimal.
func Variable(knob string) string { return "SIM_KNOB " + knob }

// Knob returns the value that the seed has chosen for a knob, or else the product's own.
func Knob[T ~int | ~int64 | ~uint64](name string, own T) T {
	chosen, err := strconv.ParseInt(os.Getenv(Variable(name)), 10, 64)
	if err != nil {
		return own
	}
	return T(chosen)
}

type counter struct {
	mark string
	n    int
}

var counters []counter

// A client pauses before it watches its claims again. The first mark begins that pause, and the others follow each sleep in it.
const (
	WatchEnded     = "claim watcher: a stream ends"
	WatchPaused    = "claim watcher: it pauses between two streams"
	WatchCongested = "claim watcher: it waits for congested members"
)

// OnMark is called by the goroutine that reaches a mark. Like this package, it must not change the run.
var OnMark = func(mark string) {}

// Count notes that the run has reached a mark.
func Count(mark string) {
	OnMark(mark)
	for i := range counters {
		if counters[i].mark == mark {
			counters[i].n++
			return
		}
	}
	counters = append(counters, counter{mark, 1})
}

// Counts returns how often each mark has been reached.
func Counts() map[string]int {
	all := map[string]int{}
	for _, c := range counters {
		all[c.mark] = c.n
	}
	return all
}
