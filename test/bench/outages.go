package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// hang is how long a member is stopped.
const hang = 5 * time.Second

// hangTable pauses one member at a time while one client uses 64 locks. fencelock's client may depend on a particular
// follower, so each follower gets a row. etcd's client treats both followers alike.
func (b *bench) hangTable() table {
	hangs := func(index int, services ...service) func(context.Context, string) {
		return func(ctx context.Context, name string) {
			for _, s := range b.selected(services...) {
				b.attempt(ctx, name, s, func() { b.hangMember(ctx, name, s, index) })
			}
		}
	}

	all := secured(certificates, b.fencelock(), mutexService(false), mutexService(true))
	return table{
		title:   fmt.Sprintf("A member hangs for %v while one client uses 64 locks", hang),
		note:    securedNote,
		columns: []any{"fault", "service", "of its usual rate", "longest wait", "failed calls"},
		rows: []row{
			{name: "a follower hangs", measure: hangs(0, all...)},
			{name: "the other follower hangs", measure: hangs(1, all[0])},
			{name: "the leader hangs", measure: hangs(2, all...)},
		},
	}
}

// hangMember measures a service while one member is paused. The index refers to the result of leaderLast.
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

func (b *bench) restartTable() table {
	return table{
		title:   "The longest lock and unlock among 64 busy clients while the leader is stopped with SIGTERM",
		note:    securedNote,
		columns: []any{"fault", "service", "longest wait, in seconds", "failed calls"},
		rows:    []row{extra(row{name: "planned restart", measure: b.restartLeaders})},
	}
}

// restartLeaders restarts the leader of fencelock once in each round.
func (b *bench) restartLeaders(ctx context.Context, name string) {
	ours := b.fencelock().with(certificates)
	services := append([]service{ours}, b.besideOf(ours)...)
	waits := make([][]float64, len(services))
	failures := make([]int64, len(services))
	for _, i := range interleave(b.rounds, len(services)) {
		l := b.restartLeader(ctx, services[i])
		waits[i] = append(waits[i], time.Duration(l.longest.Load()).Seconds())
		failures[i] += l.failures.Load()
	}

	for i, s := range services {
		printRow(name, s.name, spread(waits[i]), failures[i])
	}
}

// restartLeader stops the leader under load, starts it again, and returns the load that has ended.
func (b *bench) restartLeader(ctx context.Context, s service) *load {
	servers := b.servers(ctx, s)
	leader := servers.leaderLast(ctx)[2].(*member)
	clients := b.scale(64)
	f := openFleet(ctx, s, servers, clients, clients, b.ttl)
	defer f.close()
	l := b.startLoad(ctx, workload{callers: clients, step: pair}, f)
	defer l.stop()

	sleep(ctx, b.turn)
	l.longest.Store(0)
	check(leader.Finish(ctx))
	l.stopWithin(30 * time.Second)

	check(leader.Launch())
	servers.awaitReady(ctx)
	return l
}

// leaderFault is a fault that is injected repeatedly, each time into the current leader.
type leaderFault struct {
	times int
	ttl   time.Duration // the TTL of the idle holders' sessions

	// inject begins the fault. The function that it returns waits until the fault has been undone.
	inject func(leader server) (undo func())
}

func kill(leader server) (undo func()) {
	check(leader.Crash())
	return func() { check(leader.Launch()) }
}

// pause pauses the leader, and resumes it on a timer, because etcd's client would otherwise wait forever.
func pause(leader server) (undo func()) {
	check(leader.Pause())
	resumed := make(chan error, 1)
	time.AfterFunc(hang, func() { resumed <- leader.Resume() })
	return func() { check(<-resumed) }
}

// powerOff kills the leader and drops its packets, so that nobody sees its connections close. Like pause, it ends on a
// timer.
func powerOff(leader server) (undo func()) {
	m := leader.(*member)
	if m.net == nil {
		check(errors.New("the members have no network namespaces"))
	}

	check(m.Pause()) // the outage begins now, although the next steps take a few milliseconds
	passIn := must(m.net.Lose(world.Everywhere, m.host.Address))
	passOut := must(m.net.Lose(m.host.Address, world.Everywhere))
	check(m.Crash())

	restarted := make(chan error, 1)
	time.AfterFunc(hang, func() { restarted <- errors.Join(passIn(), passOut(), m.Launch()) })
	return func() { check(<-restarted) }
}

// failMachines powers off the leaders of new clusters, whose members each have a network namespace.
func (b *bench) failMachines(ctx context.Context, name string, all []service) {
	if os.Geteuid() != 0 {
		printRow(name, "not measured: network namespaces need root")
		return
	}

	b.stopServers()
	defer b.stopServers()

	services := slices.Clone(all)
	for i, s := range all {
		services[i].start = func(ctx context.Context, d *deployment) {
			d.namespaces = true
			s.start(ctx, d)
		}
	}
	b.failLeaders(ctx, name, leaderFault{times: 5, ttl: 5 * time.Second, inject: powerOff}, services...)
}

var failoverColumns = []any{"fault", "service", "median", "worst", "idle holders that lose their locks", "each time, in seconds"}

func (b *bench) failoverTable() table {
	all := secured(certificates, b.fencelock(), mutexService(false), zooKeeperService())
	all = append(all, b.besideOf(all[0])...)
	of := func(name string, fault leaderFault) row {
		return row{name: name, measure: func(ctx context.Context, name string) { b.failLeaders(ctx, name, fault, all...) }}
	}
	return table{
		title: fmt.Sprintf("Time without service when the leader is killed, or hangs or loses power for %v, ", hang) +
			"until each of 8 clients has locked and unlocked again",
		note:    securedNote,
		columns: failoverColumns,
		rows: []row{
			of("failover after 20 kills", leaderFault{times: 20, ttl: 2 * time.Second, inject: kill}),
			of("failover after 5 hangs", leaderFault{times: 5, ttl: 5 * time.Second, inject: pause}),
			{name: "failover after 5 dead machines", measure: func(ctx context.Context, name string) {
				b.failMachines(ctx, name, all)
			}},
		},
	}
}

// failoverClients is the number of busy clients while a leader fails, and also the number of idle holders.
const failoverClients = 8

// failLeaders injects the fault repeatedly, into each service in turn. A service whose measurement fails drops out.
func (b *bench) failLeaders(ctx context.Context, name string, fault leaderFault, all ...service) {
	var services []service
	for _, s := range b.selected(all...) {
		if s.leaderOnly {
			printRow(name, s.name, "cannot fail over: it takes only one address")
		} else {
			services = append(services, s)
		}
	}

	outages := map[string][]float64{}
	lost := map[string]int{}
	for range b.scale(fault.times) {
		services = slices.DeleteFunc(services, func(s service) bool {
			return !b.attempt(ctx, name, s, func() {
				outage, holders := b.failLeader(ctx, s, fault)
				outages[s.name] = append(outages[s.name], outage.Seconds())
				lost[s.name] += holders
			})
		})
	}

	for _, s := range services {
		times := outages[s.name]
		holders := fmt.Sprintf("%d of %d with a TTL of %v", lost[s.name], failoverClients*len(times), fault.ttl)
		if s.language != nil {
			holders = "not counted"
		}
		printRow(name, s.name, short(median(times))+" s", short(slices.Max(times))+" s", holders, strings.Join(names(times, short), ", "))
	}
}

// failLeader injects a fault into the leader while clients lock and unlock every 10 ms. It returns the time until every client
// has completed a pair that began after the fault, and the number of idle holders that lost their locks.
// All members have caught up by the time it returns.
func (b *bench) failLeader(ctx context.Context, s service, fault leaderFault) (outage time.Duration, lost int) {
	if s.language != nil {
		return b.driveFault(ctx, s, fault), 0
	}

	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	servers := b.servers(ctx, s)
	leader := servers.leaderLast(ctx)[2]

	b.turns++
	idle := openFleet(ctx, s, servers, failoverClients, failoverClients, fault.ttl)
	defer idle.close()
	idle.hold(ctx, fmt.Sprintf("held/%d/", b.turns))
	busy := openFleet(ctx, s, servers, failoverClients, failoverClients, b.ttl)
	defer busy.close()
	defer context.AfterFunc(ctx, busy.close)() // ZooKeeper's client ignores contexts

	var injected atomic.Bool
	var callers sync.WaitGroup
	for i, session := range busy.sessions {
		prefix := fmt.Sprintf("busy/%d/%d-", b.turns, i)
		callers.Go(func() { lockUntilServed(ctx, session, prefix, &injected) })
	}
	sleep(ctx, 300*time.Millisecond+rand.N(fault.ttl/3)) // at any moment between two heartbeats, and between two renewals

	began := time.Now()
	undo := fault.inject(leader)
	injected.Store(true)
	callers.Wait()
	outage = time.Since(began)
	undo()

	check(ctx.Err(), "no service after the fault")
	if n := busy.sessionsLost(); n > 0 {
		check(fmt.Errorf("%d busy clients lost their sessions, so the time is unknown; raise -ttl", n))
	}

	servers.leader(ctx)
	sleep(ctx, time.Until(began.Add(fault.ttl+time.Second))) // etcd's client looks at its deadlines once a second
	for i, session := range idle.sessions {
		if session.lost() || idle.locks[i].Unlock(ctx) != nil { // some sessions' loss shows only in the call
			lost++
		}
	}
	return outage, lost
}

// lockUntilServed locks and unlocks until a pair succeeds that began after the fault, or the session is lost.
func lockUntilServed(ctx context.Context, s session, prefix string, injected *atomic.Bool) {
	for failures := 0; ctx.Err() == nil && !s.lost(); {
		afterFault := injected.Load()
		switch err := pair(ctx, s, fmt.Sprint(prefix, failures)); {
		case err != nil:
			failures++ // switch to another lock, because ZooKeeper's recipe may have left a node in this lock's queue
		case afterFault:
			return
		case injected.Load():
			continue // the fault delayed this pair, so begin the next without a pause
		}
		sleep(ctx, 10*time.Millisecond)
	}
}

// leader returns the index of the member that leads. It waits until all members serve.
func (s *deployment) leader(ctx context.Context) (index int) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if !s.isEtcd() {
		return s.zooKeeperLeader(ctx)
	}

	s.awaitReady(ctx) // a former leader has then learned of its successor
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
	members := slices.Clone(s.servers)
	i := s.leader(ctx)
	members[i], members[2] = members[2], members[i]
	return members
}
