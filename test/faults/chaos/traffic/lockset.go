package traffic

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// lockAll takes several locks with AcquireAll. Each becomes a part of the hold, with its own token and its own end.
func (t *task) lockAll(names []string, opts client.Options) acquisition {
	take := func(ctx context.Context) (handle, error) {
		return t.client.AcquireAll(recordSteps(ctx, t.log, names), names, opts)
	}
	return acquisition{names: names, mode: history.All, try: opts.Try, wait: longWait, take: take}
}

// chooseLockAll picks a way to take several locks. Some calls give up early, often between two locks.
func (t *task) chooseLockAll(names []string) acquisition {
	n := t.rand.IntN(100)
	w := t.lockAll(names, client.Options{Try: n < 10})
	if n >= 85 {
		w.wait = t.upTo(2*t.cfg.Think + 5*time.Millisecond)
	}
	return w
}

// pair returns the two locks that are taken together.
func pair() []string { return []string{lockName(kvTarget, "counter"), lockName(kvTarget, "set")} }

func (t *task) inPair() bool {
	return slices.Contains(pair(), t.lock) && slices.Contains(t.cfg.Workloads, "counter") && slices.Contains(t.cfg.Workloads, "set")
}

// blamesAnother reports whether err is a loss that concerns only other locks of the part's set. If none of
// them is lost, the error counts for all, so that the checks ask for its reason.
func (p *part) blamesAnother(err error) bool {
	lost := func(p *part) bool { return errors.Is(p.own.(*client.Lock).Err(), client.ErrLost) }
	return p.mode == history.All && errors.Is(err, client.ErrLost) && !lost(p) && slices.ContainsFunc(p.parts, lost)
}

// steps records a [history.Step] for each lock that one call of AcquireAll or UpdateAll asks for. The call's result
// does not show when it waited for which lock, or that it held the earlier ones meanwhile.
type steps struct {
	log     *history.Writer
	names   []string      // in the order in which the client promises to take them
	current history.Event // the latest step; zero if the call has asked for no lock
}

type stepsKey struct{}

// recordSteps returns the context for a call that may take several locks.
func recordSteps(ctx context.Context, log *history.Writer, names []string) context.Context {
	return context.WithValue(ctx, stepsKey{}, &steps{log: log, names: slices.Sorted(slices.Values(names))})
}

// stepObserver is the client's observer. It ignores calls whose context is not from recordSteps.
type stepObserver struct{ client.Observers }

func (stepObserver) Acquiring(ctx context.Context, lock string) {
	if s, ok := ctx.Value(stepsKey{}).(*steps); ok {
		s.current = s.log.Call(history.Event{Kind: history.Step, Lock: lock, Holding: s.names[:slices.Index(s.names, lock)]})
	}
}

func (stepObserver) Acquired(ctx context.Context, _ string, _ time.Duration, err error) {
	if s, ok := ctx.Value(stepsKey{}).(*steps); ok {
		Settle(&s.current, err)
		s.log.Return(s.current)
	}
}
