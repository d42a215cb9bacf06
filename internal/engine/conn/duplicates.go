package conn

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/sourcegraph/conc/panics"

	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// maxDuplicates is how many duplicates can be in flight at once. If a leader dies, a member may never answer a
	// request, so the oldest duplicate is canceled to make room for the next. Duplicates have no timeout of their own,
	// because canceling a request wastes the work that a slow member has already done on it.
	maxDuplicates = 4

	// A process counts as starved of CPU time if a goroutine has to wait this long to be scheduled.
	starved = 10 * time.Millisecond

	// handoffs is an upper bound on how often a request and its response pass from one of gRPC's goroutines to another.
	// In a starved process, each handoff waits for the scheduler; see schedulingDelay.
	handoffs = 16
)

// errReplaced is the cause with which the oldest duplicate is canceled; see maxDuplicates.
var errReplaced = errors.New("replaced by a later duplicate")

// duplicateIfSlow runs when a request's first attempt, whose context is first, has outlasted the hedge delay. It sends
// duplicates as soon as the client's budget for them allows, or that attempt fails. It gives up if the first attempt is
// answered.
func duplicateIfSlow[T any](ctx, first context.Context, c *Conn, p Policy, generation int64,
	send func(context.Context) (T, error)) answer[T] {
	if d := c.schedulingDelay(first); d > 0 {
		wait.Sleep(first, d)
	}
	for !c.mayHedge(p, generation) && wait.Sleep(first, wait.Jitter(minHedgeDelay)) {
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stopIfAnswered := func() {
		if errors.Is(context.Cause(first), errAnswered) {
			cancel()
		}
	}
	stopIfAnswered()
	context.AfterFunc(first, stopIfAnswered)

	return sendDuplicates(ctx, c, p, generation, send)
}

// orElse returns b, unless the error in a is more informative: for example, a refused connection rather than
// a mere timeout.
func orElse[T any](a, b answer[T]) answer[T] {
	if b.err != nil && !final(b.err) && a.err != nil && endedByContext(b.err) && !endedByContext(a.err) {
		return a
	}
	return b
}

// sendDuplicates sends a request to one member after another until one answers. If the second member is
// silent too, a third can rarely help, so the delay doubles with each further duplicate, up to a maximum.
func sendDuplicates[T any](ctx context.Context, c *Conn, p Policy, generation int64,
	send func(context.Context) (T, error)) answer[T] {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the attempts that are still under way

	answers := make(chan answer[T], maxDuplicates)
	open := map[int64]context.CancelCauseFunc{} // the attempts in flight, keyed by answer.n

	shortest := max(c.hedgeDelay(ctx, p), capToDeadline(ctx, 3, duplicateInterval))
	longest := max(shortest, capToDeadline(ctx, 2, maxSlowDelay))
	silentSince := time.Now()

	var backoff wait.Backoff
	var sent int64
	last := answer[T]{err: ctx.Err()}

	for due := ctx.Err() == nil; due || len(open) > 0; {
		// Send a duplicate to the next member.
		if due {
			c.latency.suspect()
			sent++
			if sent > 2 && sent == int64(len(c.config.Endpoints)) {
				sent++ // skip the first member for now: if all are silent, it is most likely a hung leader
			}

			a := answer[T]{n: sent}
			ctx, cancel := context.WithCancelCause(ctx)
			open[a.n] = cancel
			go func() {
				defer cancel(nil)
				began := time.Now()
				a.panicked = panics.Try(func() { a.value, a.err = send(c.attempt(ctx, generation, a.n)) })
				a.took = time.Since(began)
				if endedByContext(a.err) && errors.Is(context.Cause(ctx), errReplaced) {
					a.err = context.DeadlineExceeded // the caller has not canceled it
				}
				answers <- a
			}()
		}

		// Wait for an answer. If none comes, decide whether to send another duplicate.
		// In a long silence, the pauses keep growing, so that however slow the members are, a duplicate lasts until its answer.
		silence := time.Since(silentSince)
		interval := max(min(max(shortest, silence), longest), silence/time.Duration(maxDuplicates))
		a, answered := receive(answers, max(interval, c.congestionDelay(ctx, p)))
		if !answered {
			a, answered = receive(answers, c.schedulingDelay(ctx))
		}
		if !answered {
			due = ctx.Err() == nil && len(answers) == 0 && c.mayHedge(p, generation)
			if due && len(open) == maxDuplicates {
				// sim:reached hedge: the oldest duplicate is replaced
				oldest := slices.Min(slices.Collect(maps.Keys(open)))
				open[oldest](errReplaced) // the next duplicate is sent when the oldest has returned
				due = false
			}
			continue
		}

		// An attempt has returned. Unless its answer is final, back off and try again.
		delete(open, a.n)
		last = orElse(last, a)
		if c.noteOverload(a.err) {
			backoff.Max = OverloadBackoff
		} else if !endedByContext(a.err) {
			silentSince = time.Now()
		}

		if final(a.err) || !backoff.Sleep(ctx) {
			return last
		}
		due = len(answers) == 0 // attempts that fail together, as after an election, cause only one retry
	}
	return last
}

// receive returns the next answer, or false if none comes before the timeout.
func receive[T any](answers <-chan answer[T], timeout time.Duration) (answer[T], bool) {
	if timeout <= 0 { // in virtual time, timers that are due at once can crash the race detector (Go issue 78156)
		return answer[T]{}, false
	}
	select {
	case a := <-answers:
		return a, true
	case <-time.After(timeout):
		return answer[T]{}, false
	}
}

// schedulingDelay returns how long the scheduler may keep this process from reading a response that has already
// arrived. Usually that is zero. But if goroutines are waiting for a CPU, a late response may be the client's own
// fault, and a duplicate would only add to its load.
func (c *Conn) schedulingDelay(ctx context.Context) time.Duration {
	began := time.Now()
	c.gosched()
	if queued := time.Since(began); queued > starved {
		return capToDeadline(ctx, 2, min(handoffs*queued, maxSlowDelay))
	}
	return 0
}

// Starved reports whether this process is so short of CPU time that it may take a second to notice an answer.
func (c *Conn) Starved() bool { return c.schedulingDelay(context.Background()) >= time.Second }
