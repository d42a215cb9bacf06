package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// load is a number of sessions that lock and unlock without a pause.
type load struct {
	service  fleetService
	sessions int
	clients  int  // how many clients the sessions share
	oneLock  bool // all sessions want the same lock, instead of one each
	holders  int  // additional sessions that only hold a lock
	slowed   bool // after the warm-up, the members run for an eighth of the time
}

// on returns the same load for another service.
func (l load) on(service fleetService) load {
	l.service = service
	return l
}

// sample is the result of one turn.
type sample struct {
	// These cover the measured window.
	length               time.Duration
	pairs                int64 // of lock and unlock
	clientCPU, memberCPU time.Duration

	// These include the warm-up.
	failures                int64
	sessionsLost, locksLost int
}

// perPair formats the share of one pair in the processor time.
func (s sample) perPair(cpu time.Duration) string {
	return fmt.Sprintf("%.0f µs", float64(cpu.Microseconds())/float64(s.pairs))
}

// series holds one sample for each round.
type series []sample

func (all series) rates() (perSecond []float64) {
	for _, s := range all {
		perSecond = append(perSecond, float64(s.pairs)/s.length.Seconds())
	}
	return perSecond
}

// rate formats the median rate.
func (all series) rate() string { return thousands(int(median(all.rates()))) + "/s" }

func (all series) total() (sum sample) {
	for _, s := range all {
		sum.pairs += s.pairs
		sum.clientCPU += s.clientCPU
		sum.memberCPU += s.memberCPU
		sum.failures += s.failures
		sum.sessionsLost += s.sessionsLost
		sum.locksLost += s.locksLost
	}
	return sum
}

// measureLoads runs the loads in turns, and returns a series for each.
func measureLoads(ctx context.Context, opts fleetOptions, loads []load) []series {
	all := make([]series, len(loads))
	for _, i := range interleave(opts.rounds, len(loads)) {
		all[i] = append(all[i], loads[i].turn(ctx, opts))
	}
	return all
}

// turn measures the load once. It starts and stops its own servers, so that no other
// service's sessions are renewed or expire in the meantime.
func (l load) turn(ctx context.Context, opts fleetOptions) sample {
	var servers deployment
	defer servers.stop()
	l.service.start(ctx, &servers)
	holders := openFleet(ctx, l.service, servers.endpoints, l.clients, l.holders, opts.ttl)
	defer holders.close()
	holders.hold(ctx, "held/")
	busy := openFleet(ctx, l.service, servers.endpoints, l.clients, l.sessions, opts.ttl)
	defer busy.close()

	var pairs, failures atomic.Int64
	var workers sync.WaitGroup
	defer workers.Wait()
	working, stop := context.WithCancel(ctx)
	defer stop()
	for i, s := range busy.sessions {
		name := fmt.Sprint("busy/", i)
		if l.oneLock {
			name = "queue"
		}
		workers.Go(func() {
			for working.Err() == nil && !s.lost() {
				if err := s.use(working, name); err != nil {
					failures.Add(1)
					sleep(working, retryDelay)
					continue
				}
				pairs.Add(1)
			}
		})
	}

	// At 2,500 pairs a second, a pair takes one second for every 2,500 sessions. The
	// warm-up ends when there were as many pairs as sessions, unless that takes too long.
	length := opts.turn + opts.turn*time.Duration(l.sessions)/2500
	giveUp := time.Now().Add(3 * length)
	sleep(ctx, opts.turn/2)
	for pairs.Load() < int64(l.sessions) && time.Now().Before(giveUp) && ctx.Err() == nil {
		sleep(ctx, 50*time.Millisecond)
	}

	if l.slowed {
		length = 2 * opts.ttl
		workers.Go(func() { servers.slowDown(working) })
	}

	begin, pairsBefore := time.Now(), pairs.Load()
	clientsBefore, membersBefore := cpu(os.Getpid()), servers.cpu()
	sleep(ctx, length)
	check(ctx.Err())
	return sample{
		length:       time.Since(begin),
		pairs:        pairs.Load() - pairsBefore,
		clientCPU:    cpu(os.Getpid()) - clientsBefore,
		memberCPU:    servers.cpu() - membersBefore,
		failures:     failures.Load(),
		sessionsLost: busy.sessionsLost(),
		locksLost:    holders.locksLost(),
	}
}

// slowDown lets the servers run for 5 ms in every 40, until ctx ends.
func (s *deployment) slowDown(ctx context.Context) {
	for ctx.Err() == nil {
		for _, one := range s.servers {
			check(one.Pause())
		}
		sleep(ctx, 35*time.Millisecond)
		for _, one := range s.servers {
			check(one.Resume())
		}
		sleep(ctx, 5*time.Millisecond)
	}
}

// retryDelay is how long a caller waits after an error.
const retryDelay = 100 * time.Millisecond
