package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// workload is a number of callers that repeat a step without a pause.
type workload struct {
	callers  int
	sessions int // how many sessions the callers share
	clients  int // how many clients the sessions share
	step     step
	oneLock  bool // all callers want the same lock, instead of one each
	brief    bool // its turns are half as long
	slowed   bool // after the warm-up, the servers run for an eighth of the time
}

// sample is the result of one turn.
type sample struct {
	// These cover the measured window.
	usage
	pairs int64

	// These include the warm-up.
	failures     int64
	sessionsLost int
}

// series holds one sample for each round.
type series []sample

func (all series) rates() (perSecond []float64) {
	for _, s := range all {
		perSecond = append(perSecond, float64(s.pairs)/s.elapsed.Seconds())
	}
	return perSecond
}

func (all series) total() (sum sample) {
	for _, s := range all {
		sum.usage = sum.plus(s.usage)
		sum.pairs += s.pairs
		sum.failures += s.failures
		sum.sessionsLost += s.sessionsLost
	}
	return sum
}

// takeTurn measures a workload once. It connects and closes its own clients, so that the other
// services' sessions are neither renewed nor expire in the meantime.
func (b *bench) takeTurn(ctx context.Context, w workload, s service, round int) sample {
	servers := b.servers(ctx, s)
	defer servers.settle(ctx)
	f := openFleet(ctx, s, servers, w.clients, w.sessions, b.ttl)
	defer f.close()
	if round == 0 { // the heaps have grown with the connections and sessions
		servers.touchHeaps(ctx)
		touchHeap()
	}
	l := b.startLoad(ctx, w, f)
	defer l.stop()

	// With many callers a step takes long, and the window has to hold several of each caller's.
	length := b.turn + b.turn*time.Duration(min(w.callers, 6000))/1500
	if w.brief {
		length /= 2
	}
	sleep(ctx, length/3)
	if !w.oneLock {
		l.await(ctx, w.callers, 3*length)
	}

	if w.slowed {
		length = b.ttl / 5
		if round == 0 { // long enough to lose sessions
			length = 2 * b.ttl
		}
		defer servers.slowDown(ctx)()
	}
	if b.profiles != "" {
		defer b.profile(s)()
	}
	before, pairsBefore := servers.usage(), l.pairs.Load()
	sleep(ctx, length)
	check(ctx.Err())
	result := sample{
		pairs:        l.pairs.Load() - pairsBefore,
		usage:        servers.usage().minus(before),
		failures:     l.failures.Load(),
		sessionsLost: f.sessionsLost(),
	}
	if result.pairs == 0 {
		check(fmt.Errorf("no step succeeded in %v, and %d failed", length, result.failures))
	}
	return result
}

// warmUp uses new servers until they are as fast as they will get.
func (b *bench) warmUp(ctx context.Context, s service, servers *deployment) {
	servers.touchHeaps(ctx)
	if s.warmUpSteps == 0 {
		return
	}
	w := workload{callers: 64, sessions: 8, clients: 8, step: readAndWrite}
	f := openFleet(ctx, s, servers, w.clients, w.sessions, b.ttl)
	defer f.close()
	l := b.startLoad(ctx, w, f)
	defer l.stop()
	l.await(ctx, b.scale(s.warmUpSteps), 30*time.Second)
}

// load is a running workload.
type load struct {
	pairs, failures atomic.Int64
	longest         atomic.Int64 // the longest time that a step took with its retries, in nanoseconds

	fleet   *fleet
	over    atomic.Bool
	cancel  context.CancelFunc
	callers sync.WaitGroup
}

// startLoad starts the callers of a workload. They repeat failed steps, until their session is lost.
func (b *bench) startLoad(ctx context.Context, w workload, f *fleet) *load {
	b.turns++
	l := &load{fleet: f}
	ctx, l.cancel = context.WithCancel(ctx)
	for i := range w.callers {
		s, name := f.sessions[i%len(f.sessions)], fmt.Sprintf("busy/%d/%d", b.turns, i)
		if w.oneLock {
			name = fmt.Sprintf("busy/%d/all", b.turns)
		}
		l.callers.Go(func() {
			ctx, cancel := context.WithCancel(ctx) // so that the callers do not contend for one context
			defer cancel()
			began := time.Now()
			for !l.over.Load() && ctx.Err() == nil && !s.lost() {
				err := w.step(ctx, s, name)
				l.noteWait(time.Since(began))
				if err != nil {
					l.failures.Add(1)
					sleep(ctx, retryDelay)
					continue
				}
				l.pairs.Add(1)
				began = time.Now()
			}
		})
	}
	return l
}

// retryDelay is how long a caller waits after an error.
const retryDelay = 100 * time.Millisecond

func (l *load) noteWait(d time.Duration) {
	for {
		longest := l.longest.Load()
		if int64(d) <= longest || l.longest.CompareAndSwap(longest, int64(d)) {
			return
		}
	}
}

// await waits until the callers have done a number of steps, or until the limit has passed.
func (l *load) await(ctx context.Context, steps int, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for l.pairs.Load() < int64(steps) && ctx.Err() == nil {
		sleep(ctx, 20*time.Millisecond)
	}
}

// stop gives the callers two seconds to finish their steps.
func (l *load) stop() { l.stopWithin(2 * time.Second) }

// stopWithin lets the callers finish their steps. Those that have not done so after the limit are interrupted.
func (l *load) stopWithin(limit time.Duration) {
	defer l.cancel()
	l.over.Store(true)
	interrupt := time.AfterFunc(limit, func() {
		l.cancel()
		l.fleet.close() // ZooKeeper's client ignores contexts
	})
	defer interrupt.Stop()
	l.callers.Wait()
}

// slowDown lets the servers run for 5 ms in every 40, until the returned function is called.
func (s *deployment) slowDown(ctx context.Context) (undo func()) {
	ctx, cancel := context.WithCancel(ctx)
	var slowing sync.WaitGroup
	slowing.Go(func() {
		for ctx.Err() == nil {
			for _, one := range s.servers {
				_ = one.Pause() // if it has died, the turn fails when it reads the processor time
			}
			sleep(ctx, 35*time.Millisecond)
			for _, one := range s.servers {
				_ = one.Resume()
			}
			sleep(ctx, 5*time.Millisecond)
		}
	})
	return func() {
		cancel()
		slowing.Wait()
	}
}

// profile starts a CPU profile of this process, which runs the clients of the current turn.
func (b *bench) profile(s service) (stop func()) {
	name := fmt.Sprintf("%s-%d.pprof", strings.ReplaceAll(s.name, " ", "_"), b.turns)
	file := must(os.Create(filepath.Join(b.profiles, name)))
	check(pprof.StartCPUProfile(file))
	return func() {
		pprof.StopCPUProfile()
		check(file.Close())
	}
}

// writeAllocations writes a profile of all that this process has allocated.
func (b *bench) writeAllocations() {
	file := must(os.Create(filepath.Join(b.profiles, "allocations.pprof")))
	check(errors.Join(pprof.Lookup("allocs").WriteTo(file, 0), file.Close()))
}
