package fencing

import (
	"context"
	"slices"
	"sync"
)

// Progress reports that the work under ctx has advanced. It resets the MaxSilence timer of every lock that ctx
// is bound to, or whose sequencer ctx carries. It sends no request, and does nothing if there is no such lock.
//
// A fence calls it after a successful write, but not after a read or a refusal. For example, if a job holds one lock
// and uses its context to lock and write one row after another, each write is also progress for the job's lock.
func Progress(ctx context.Context) {
	holders, _ := ctx.Value(progressKey{}).([]*func())
	reportTo(holders)

	list, _ := ctx.Value(contextKey{}).(*carried)
	for ; list != nil; list = list.earlier {
		ReportProgress(list.sequencer)
	}
}

// ReportProgress is like [Progress] for the holder of seq alone. A fence that does not take its sequencer from the
// context calls both.
func ReportProgress(seq Sequencer) {
	bySequencer.RLock()
	holders := bySequencer.holders[seq]
	bySequencer.RUnlock()
	reportTo(holders)
}

func reportTo(holders []*func()) {
	for _, report := range holders {
		(*report)()
	}
}

// progressKey is the context key for the report functions of the holders that a context is bound to.
type progressKey struct{}

// bySequencer maps each sequencer to the report functions of its holders. It is global because a
// program may pass its sequencer to a fence with any context, and must not lose its lock as a result. A sequencer
// can have several holders, because clients of two clusters may be given the same one.
var bySequencer = struct {
	sync.RWMutex
	holders map[Sequencer][]*func() // elements are never overwritten, so a slice can be read after unlocking
}{holders: map[Sequencer][]*func(){}}

// WithProgress returns a child of ctx for which [Progress] also calls report. Until ctx ends, Progress also calls
// report for any other context that carries one of the sequencers in held. report runs in the goroutine that calls
// Progress, perhaps more than once for one call, so it must be quick.
//
// Only lock services and the tests of a fence need WithProgress.
func WithProgress(ctx context.Context, report func(), held ...Sequencer) context.Context {
	bySequencer.Lock()
	defer bySequencer.Unlock()

	for _, seq := range held {
		bySequencer.holders[seq] = append(bySequencer.holders[seq], &report)
		context.AfterFunc(ctx, func() { removeHolder(seq, &report) })
	}

	earlier, _ := ctx.Value(progressKey{}).([]*func())
	return context.WithValue(ctx, progressKey{}, append(slices.Clip(earlier), &report))
}

func removeHolder(seq Sequencer, report *func()) {
	bySequencer.Lock()
	defer bySequencer.Unlock()
	holders := slices.Clone(bySequencer.holders[seq])
	bySequencer.holders[seq] = slices.DeleteFunc(holders, func(other *func()) bool { return other == report })
	if len(bySequencer.holders[seq]) == 0 {
		delete(bySequencer.holders, seq)
	}
}
