package memfence

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/work"
)

// Config configures a fence. Verify is required.
type Config struct {
	// Verify is called with each token that would raise the fence; if it returns an error, the token
	// is refused and the fence stays as it is. Pass the client's Check method. The fence forgets its
	// tokens when the process ends, so after a restart only Verify keeps an overtaken holder out.
	// To go without, pass [Unverified].
	Verify func(ctx context.Context, seq fencing.Sequencer) error

	// MaxWait is how long a newer holder waits for older work to end, before it gets
	// fencing.ErrUnavailable. The default is 10 s. If it is negative, nobody waits.
	MaxWait time.Duration

	// Settle is how long a guard stays closed to newer holders after work whose outcome is unknown;
	// see [MarkUncertain]. Set it to the longest time that the backend can keep processing a write.
	// The default is 30 s. If it is negative, the guard opens at once.
	Settle time.Duration
}

// Unverified is the [Config].Verify that accepts every token. It is for tests, and for data that
// ends with the process. After a restart, the fence admits an overtaken holder until a newer one
// arrives. A huge made-up token locks out all holders until the next restart.
func Unverified(context.Context, fencing.Sequencer) error { return nil }

// Fence stores the highest token of each guard, and which work is being done under it. It
// is safe for concurrent use.
type Fence struct {
	config Config

	mu     sync.Mutex
	guards map[string]*guard // entries are never removed
}

// New returns a fence that has not admitted anything yet. It panics if cfg.Verify is nil, so that
// a service without one fails when it starts.
func New(cfg Config) *Fence {
	if cfg.Verify == nil {
		panic("memfence: no Config.Verify, so the fence would admit overtaken holders after a restart: " +
			"set it to your client's Check method, or to memfence.Unverified if the data ends with the process")
	}

	cfg.MaxWait = cmp.Or(cfg.MaxWait, 10*time.Second)
	cfg.Settle = cmp.Or(cfg.Settle, 30*time.Second)
	return &Fence{config: cfg, guards: map[string]*guard{}}
}

// Enter admits work under seq behind guard. It waits until older work is done, as long as ctx and
// [Config].MaxWait allow. The work must use the context held, and must call leave when it is done.
// held has the values of ctx but not its deadline, and only leave cancels it. leave may be called
// more than once. Calling leave counts as [fencing.Progress] for ctx, and for the holder of seq if that is in
// this process, unless the work has called [MarkUncertain].
//
// In addition to the errors of [fencing.Sequencer.CheckGuard], Enter returns a
// *fencing.StaleError, fencing.ErrUnavailable, the error that Verify returned, or ctx's
// error. Even if Enter gives up waiting, older tokens are refused from then on.
func (f *Fence) Enter(ctx context.Context, guard string, seq fencing.Sequencer) (held context.Context, leave func(), err error) {
	if err := seq.CheckGuard(guard); err != nil {
		return nil, nil, err
	}
	if err := f.raise(ctx, seq); err != nil {
		return nil, nil, err
	}

	var timeout <-chan time.Time
	for {
		overtaken, freed, err := f.begin(seq)
		if err != nil {
			return nil, nil, err
		}
		if overtaken != nil {
			task, held, end := work.Start(ctx, overtaken)
			return held, sync.OnceFunc(func() {
				end()
				if task.Uncertain() {
					f.settle(seq)
				} else {
					f.end(seq)
					fencing.Progress(ctx)
					fencing.ReportProgress(seq)
				}
			}), nil
		}

		if timeout == nil {
			timeout = time.After(f.config.MaxWait)
		}
		select {
		case <-freed:
		case <-timeout:
			return nil, nil, f.busy(guard)
		case <-ctx.Done():
			return nil, nil, fmt.Errorf("wait for older work behind %q: %w", guard, context.Cause(ctx))
		}
	}
}

// StopRequested returns a channel that is closed when a newer holder is waiting for the work that
// ctx belongs to, or when the work's caller has gone away. Long-running work can use it to stop
// early, at a point where nothing that it started is still running. If ctx does not come from
// [Fence.Enter], the channel is ctx.Done().
func StopRequested(ctx context.Context) <-chan struct{} {
	if task := work.From(ctx); task != nil {
		return task.Stop.Done()
	}
	return ctx.Done()
}

// MarkUncertain reports that the work that ctx belongs to has started a remote write, and does not
// know whether the write has finished. After leave, the guard stays closed to newer holders for
// [Config].Settle. MarkUncertain does nothing if ctx does not come from [Fence.Enter], or if it
// belongs to a request that httpfence or grpcfence treats as a read.
func MarkUncertain(ctx context.Context) { work.From(ctx).MarkUncertain() }

// raise makes seq's token the highest, unless the highest is already equal or higher.
func (f *Fence) raise(ctx context.Context, seq fencing.Sequencer) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if !f.wouldRaise(seq) {
		return nil
	}

	if err := f.config.Verify(ctx, seq); err != nil {
		return fmt.Errorf("verify %s: %w", seq, err)
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	g := f.guards[seq.Lock]
	if g == nil {
		g = newGuard()
		f.guards[seq.Lock] = g
	}
	if seq.Token > g.highest {
		g.raise(seq.Token)
	}
	return nil
}

func (f *Fence) wouldRaise(seq fencing.Sequencer) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	g := f.guards[seq.Lock]
	return g == nil || seq.Token > g.highest
}

// begin starts work under seq, after the fence has been raised, and returns a context that ends
// when seq is overtaken. If older work is still running, it instead returns freed, which is closed
// when that work is done.
func (f *Fence) begin(seq fencing.Sequencer) (overtaken context.Context, freed <-chan struct{}, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	g := f.guards[seq.Lock]
	if seq.Token < g.highest {
		return nil, nil, &fencing.StaleError{Guard: seq.Lock, Token: seq.Token, Highest: g.highest}
	}
	if g.older > 0 {
		return nil, g.freed, nil
	}
	g.current++
	return g.overtaken, nil, nil
}

// settle ends work under seq after the settling time. Until then it counts as running.
func (f *Fence) settle(seq fencing.Sequencer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.guards[seq.Lock].settled = time.Now().Add(f.config.Settle)
	time.AfterFunc(f.config.Settle, func() { f.end(seq) })
}

// busy returns the error for a holder whose wait has timed out.
func (f *Fence) busy(guard string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if left := time.Until(f.guards[guard].settled); left > 0 {
		return work.Busy("an older holder's write behind %q has an unknown outcome, and may still be running: "+
			"newer holders are kept out for another %v; nothing was changed, so try again", guard, left.Round(time.Millisecond))
	}
	return work.Busy("an older holder is still at work behind %q: nothing was changed, so try again", guard)
}

func (f *Fence) end(seq fencing.Sequencer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.guards[seq.Lock].remove(seq.Token)
}
