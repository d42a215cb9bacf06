package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/test/chaos/world"
)

// hang is how long a member is stopped.
const hang = 5 * time.Second

// hangTable stops one member at a time while one client uses 64 locks. fencelock's client may depend on one of the
// followers, so both take a turn. To etcd's client they are alike.
func (b *bench) hangTable() table {
	hangs := func(index int, services ...service) func(context.Context, string) {
		return func(ctx context.Context, name string) {
			for _, s := range b.selected(services...) {
				b.attempt(ctx, name, s, func() { b.hangMember(ctx, name, s, index) })
			}
		}
	}
	all := []service{b.fencelock(), mutexService(false), mutexService(true)}
	return table{
		title:   fmt.Sprintf("A member hangs for %v while one client uses 64 locks", hang),
		columns: []any{"fault", "service", "of its usual rate", "longest wait", "failed calls"},
		rows: []row{
			{name: "a follower hangs", measure: hangs(0, all...)},
			{name: "the other follower hangs", measure: hangs(1, b.fencelock())},
			{name: "the leader hangs", measure: hangs(2, all...)},
		},
	}
}

// hangMember stops the member with an index in the order of leaderLast.
func (b *bench) hangMember(ctx context.Context, name string, s service, index int) {
	const usualTime = 500 * time.Millisecond
	servers := b.servers(ctx, s)
	member := servers.leaderLast(ctx)[index]
	f := openFleet(ctx, s, servers, 1, 1, b.ttl)
	defer f.close()
	l := b.startLoad(ctx, workload{callers: b.scale(64), step: pair}, f)
	defer l.stop()
	rate := func(length time.Duration) float64 {
		before := l.pairs.Load()
		sleep(ctx, length)
		return float64(l.pairs.Load()-before) / length.Seconds()
	}
	sleep(ctx, usualTime/2)
	usual := rate(usualTime)

	check(member.Pause())
	during := rate(hang)
	check(member.Resume())
	l.stopWithin(30 * time.Second)
	check(ctx.Err())
	printRow(name, s.name, fmt.Sprintf("%.0f %%", 100*during/usual), seconds(time.Duration(l.longest.Load())), l.failures.Load())
}

// promptly is the time within which service should be back after the leader has died.
const promptly = 2500 * time.Millisecond

func (b *bench) killTable() table {
	return table{
		title:   "Time without service when the leader is killed, until each of 8 clients has locked and unlocked again",
		columns: []any{"fault", "median", "worst", fmt.Sprint("within ", promptly), "sessions lost", "each time, in seconds"},
		rows:    []row{{name: "20 kills of the leader", measure: b.killLeaders}},
	}
}

// killLeaders kills one leader after another. Each is started again, and has caught up before the next one dies.
func (b *bench) killLeaders(ctx context.Context, name string) {
	servers := b.servers(ctx, b.fencelock())
	var outages []float64
	var listed []string
	var prompt, sessionsLost int
	for range b.scale(20) {
		outage, lost := b.killLeader(ctx, servers)
		outages, listed = append(outages, outage.Seconds()), append(listed, short(outage.Seconds()))
		sessionsLost += lost
		if outage <= promptly {
			prompt++
		}
	}
	printRow(name, short(median(outages))+" s", short(slices.Max(outages))+" s", fmt.Sprintf("%d of %d", prompt, len(outages)),
		sessionsLost, strings.Join(listed, ", "))
}

// killLeader kills the leader under 8 clients that lock and unlock every 10 ms. It returns the time until each of them
// has finished a pair that it began after the kill, or has lost its session.
func (b *bench) killLeader(ctx context.Context, servers *deployment) (outage time.Duration, sessionsLost int) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	f := openFleet(ctx, b.fencelock(), servers, 8, 8, b.ttl)
	defer f.close()
	leader := servers.leaderLast(ctx)[2]

	var dead atomic.Bool
	var callers sync.WaitGroup
	b.turns++
	for i, s := range f.sessions {
		name := fmt.Sprintf("busy/%d/%d", b.turns, i)
		callers.Go(func() {
			for ctx.Err() == nil && !s.lost() {
				afterKill := dead.Load()
				if err := pair(ctx, s, name); err == nil && afterKill {
					return
				}
				if !dead.Load() || afterKill { // a pair that the kill has held up is followed by the next at once
					sleep(ctx, 10*time.Millisecond)
				}
			}
		})
	}
	sleep(ctx, 500*time.Millisecond+rand.N(100*time.Millisecond)) // at any moment between two heartbeats
	killed := time.Now()
	check(leader.Crash())
	dead.Store(true)
	callers.Wait()
	outage = time.Since(killed)
	check(ctx.Err(), "no service after the kill")

	check(leader.Launch())
	servers.await(ctx)
	return outage, f.sessionsLost()
}

// leader returns the index of the member that leads. It waits until there is one.
func (s *deployment) leader(ctx context.Context) (index int) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	s.await(ctx) // a former leader has then learned of its successor
	c := s.dialRoot()
	defer c.Close()
	check(world.Until(ctx, func() error {
		for i, endpoint := range s.endpoints {
			status, err := c.Status(ctx, endpoint)
			if err != nil {
				return err
			}
			if status.Leader == status.Header.MemberId {
				index = i
				return nil
			}
		}
		return errors.New("no member leads")
	}))
	return index
}

// leaderLast returns the two followers and the leader.
func (s *deployment) leaderLast(ctx context.Context) []server {
	members, i := slices.Clone(s.servers), s.leader(ctx)
	members[i], members[2] = members[2], members[i]
	return members
}
