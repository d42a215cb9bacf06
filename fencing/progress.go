package fencing

import (
	"context"
	"slices"
	"sync"
)

// Progress reports that the work under ctx has advanced. It resets the MaxSilence timer of every lock that ctx
// is bound to, or whose sequencer ctx carries. It sends no request, and does nothing if there is no such lock.
func Progress(ctx context.Context) {
	if report, ok := ctx.Value(progressKey{}).(func()); ok {
		report()
	}
	for _, seq := range allFromContext(ctx) {
		ReportWrite(seq)
	}
}

type progressKey struct{}

// WithProgress returns a child of ctx for which [Progress] also calls report. A lock service uses
// it for holders that have no sequencer, such as the readers of a shared lock.
func WithProgress(ctx context.Context, report func()) context.Context {
	earlier, _ := ctx.Value(progressKey{}).(func())
	return context.WithValue(ctx, progressKey{}, func() {
		report()
		if earlier != nil {
			earlier()
		}
	})
}

// watchers has an entry for each lock with a MaxSilence limit that this process holds. It is a global table rather than
// a context value, because a program may pass its sequencer to a fence with any context, and must not lose its lock as
// a result. A sequencer can have several watchers, because clients of two clusters may be given the same sequencer.
var watchers struct {
	sync.RWMutex
	of map[Sequencer][]*func()
}

// ReportWrite reports progress for the holder of seq, if the holder is in this process. A fence calls it after a
// successful write, but not after a read or a refusal. The fences in this module do so, and your own should too.
func ReportWrite(seq Sequencer) {
	watchers.RLock()
	all := watchers.of[seq]
	watchers.RUnlock()
	for _, report := range all {
		(*report)()
	}
}

// WatchProgress calls report whenever progress is reported for seq, until stop is called. It is for lock
// services, and for tests of a fence. report runs in the reporting goroutine, so it must be quick.
func WatchProgress(seq Sequencer, report func()) (stop func()) {
	watchers.Lock()
	defer watchers.Unlock()
	if watchers.of == nil {
		watchers.of = map[Sequencer][]*func(){}
	}
	watchers.of[seq] = append(slices.Clip(watchers.of[seq]), &report)
	return func() {
		watchers.Lock()
		defer watchers.Unlock()
		watchers.of[seq] = slices.DeleteFunc(slices.Clone(watchers.of[seq]), func(other *func()) bool { return other == &report })
		if len(watchers.of[seq]) == 0 {
			delete(watchers.of, seq)
		}
	}
}
