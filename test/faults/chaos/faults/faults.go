//go:build linux

// Package faults contains the kinds of faults that a run injects into its world. Each
// kind states in advance what it may cost.
//
//	process    members are killed, stopped, shut down and restarted
//	client     the same for client processes
//	network    packets are lost: between members, and between clients and members
//	link       the proxies in front of the members reset, hold and lose
//	cluster    what operators do: leader moves, defragmentation, replacements, restores
//	disk       power cuts, full disks, and syncs that fail, lie or take long
//	slow       syncs take up to seconds, for several default TTLs
//	file       a member's files are changed, cut or removed, and logs are torn
//	cpu        CPU starvation, and overload by thousands of sessions
//	clock      wall clocks jump
//	lock       leases are revoked, claims are deleted
//	resource   PostgreSQL and Redis are killed and stopped
//
// Compactions, breaks, and late or repeated requests are left to test/faults/sim.
//
// # Rules for a kind
//
// A kind injects its fault, holds it for Run.For, and always undoes exactly that fault,
// even if its context ends. Then it waits for what it disturbed to recover. Two kinds
// may be active at once if their Kind.Takes are disjoint, so a kind must not give up
// when the cluster has no leader: it retries until its context ends.
//
// A kind that rolls a target back reads all its data back first, and records the moment in Fault.Reverted.
//
// # Costs
//
// A cost states the worst case. Service is built from the bounds below. Sessions is set
// if a client can go unanswered for 0.8 s, which is all it has with a TTL of 2 s (TTL −
// 0.5 s − TTL/3). One unresponsive member is not enough: each renewal attempt waits at
// most a third of the remaining time, and the next uses another member. (Two simultaneous
// kinds may affect two members; the checks then allow lost sessions regardless.) If a
// kind does not set Sessions, only its victims may lose theirs.
//
// That allowance is for the busy clients, whose TTL is short. Idle holders have the default TTL, and
// may lose their locks only to a kind that names one of the reasons below in Cost.IdleLocks, or to
// two simultaneous kinds that both hit members. Most faults outlast only the busy clients' TTL, so
// a run with -ttl 15s is the harder test of the idle holders.
package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// Kind is one kind of fault.
type Kind struct {
	Name  string
	Group string // see the package comment
	Cost  history.Cost
	Takes []string // what the fault disturbs; kinds that share an entry never run together
	Needs []string // what the machine must support, see World.Has

	// Do injects the fault, undoes it, and returns when everything has recovered.
	Do func(ctx context.Context, r *Run) error
}

// Values of Kind.Takes.
const (
	members  = "members"
	clients  = "clients"
	network  = "network"
	links    = "links"
	locks    = "locks"
	cpu      = "cpu"
	clocks   = "clock"
	postgres = "postgres"
	redis    = "redis"
)

// Values of Kind.Needs: requirements beyond processes and proxies.
const (
	namespaces = "namespaces"
	images     = "loop"
	strace     = "strace"
	ownClocks  = "clock"
)

// Run is one occurrence of a kind.
type Run struct {
	World *world.World
	TTL   time.Duration  // the TTL of the clients' sessions
	For   time.Duration  // how long to hold the fault
	Rand  *rand.Rand     // used by this run only
	Fault *history.Fault // Do records here what it did, to whom and when; read it only afterwards
}

// All returns every kind, in the order of the groups.
func All() []Kind {
	return slices.Concat(processKinds(), clientKinds(), networkKinds(), linkKinds(), clusterKinds(),
		diskKinds(), slowKinds(), fileKinds(), cpuKinds(), clockKinds(), lockKinds(), resourceKinds())
}

// grouped creates a group of kinds with the same Takes and Needs.
func grouped(group string, takes, needs []string, kinds ...Kind) []Kind {
	for i := range kinds {
		kinds[i].Group = group
		kinds[i].Takes = append(kinds[i].Takes, takes...)
		kinds[i].Needs = append(kinds[i].Needs, needs...)
	}
	return kinds
}

// Costs are computed from these bounds.
const (
	// slack allows for a loaded machine. It is part of each cost.
	slack = 3 * time.Second

	// electionTime is the longest time from the leader's last message to the start of an election.
	electionTime = 2 * time.Second

	// requestTime is the longest time that a request without an answer takes.
	requestTime = 5 * time.Second

	// isolationTime is the time until a member notices that it is cut off, and rejects the
	// requests waiting there: an election timeout, and 1.5 s more.
	isolationTime = 3500 * time.Millisecond

	// keepAliveTime is how long a client keeps a silent connection while the other side's
	// operating system still answers, plus one request in the meantime.
	keepAliveTime = 13*time.Second + requestTime

	// startTime is the time until all members have started, plus an election.
	startTime = 2*time.Second + electionTime

	// ttl is the default TTL of a client's session. A dead holder's lock is free after the
	// TTL, plus half a second for the leader to find expired leases.
	ttl = 2*time.Second + 500*time.Millisecond

	// restoreTime is the time of three commands that stage a snapshot, a first start, in
	// which the members agree in two rounds, and a client's next attempt.
	restoreTime = 10*time.Second + startTime + requestTime
)

// beyondTTL returns a duration that outlasts a session. Shorter pauses have no effect.
func (r *Run) beyondTTL() time.Duration { return max(ttl, r.TTL+500*time.Millisecond) + time.Second }

// CostWith returns the kind's cost if sessions have the given TTL.
func (k Kind) CostWith(live time.Duration) history.Cost {
	cost := k.Cost
	cost.Service += max(0, live+500*time.Millisecond-ttl)
	return cost
}

// noLoss is the cost of a fault that loses no writes and only its victims' sessions.
func noLoss(service time.Duration) history.Cost {
	return history.Cost{Service: service + slack, Words: "nothing"}
}

// sessions is the cost of a fault that may end sessions, but loses no writes.
func sessions(service time.Duration) history.Cost {
	return history.Cost{Service: service + slack, Sessions: true, Words: "sessions, but no acknowledged writes"}
}

// Values of Cost.IdleLocks.
const (
	noMajority = "no majority"
	cutOff     = "the holder is cut off"
	restored   = "the cluster starts over"
	revoked    = "the lease is revoked"
	noLeader   = "a sync outlasts the election timeout"
)

// idleLocks is the cost of a fault that may end any session, even that of an idle holder with the default TTL.
func idleLocks(reason string, service time.Duration) history.Cost {
	cost := sessions(service)
	cost.IdleLocks = reason
	cost.Words = "sessions, even idle ones (" + reason + "), but no acknowledged writes"
	return cost
}

// pauses is the cost of a fault that stops clients, which lose their sessions meanwhile.
func pauses(service time.Duration) history.Cost {
	return history.Cost{Service: service + slack, Sessions: true, Pauses: true,
		Words: "sessions, whose holders find out when they resume; no acknowledged writes"}
}

// rollback is the cost of a fault that loses acknowledged writes to the cluster.
func rollback(words string, service time.Duration) history.Cost {
	return history.Cost{Service: service + slack, Sessions: true, IdleLocks: restored, Rollback: "kv", Words: "all sessions, and " + words}
}

// on returns a Kind.Do that chooses victims, records them, and calls do with them.
func on[V fmt.Stringer](
	choose func(context.Context, *Run) ([]V, error), do func(context.Context, *Run, []V) error,
) func(context.Context, *Run) error {
	return func(ctx context.Context, r *Run) error {
		victims, err := choose(ctx, r)
		if err != nil {
			return err
		}

		for _, v := range victims {
			r.victim(v.String())
		}
		return do(ctx, r, victims)
	}
}

func leader(ctx context.Context, r *Run) ([]*world.Member, error) {
	m, err := r.World.Leader(ctx)
	return []*world.Member{m}, err
}

func follower(ctx context.Context, r *Run) ([]*world.Member, error) {
	m, err := r.World.Follower(ctx, r.Rand)
	return []*world.Member{m}, err
}

func anyMembers(n int) func(context.Context, *Run) ([]*world.Member, error) {
	return func(_ context.Context, r *Run) ([]*world.Member, error) { return sample(r, r.World.Members, n), nil }
}

func anyClients(n int) func(context.Context, *Run) ([]*world.Client, error) {
	return func(_ context.Context, r *Run) ([]*world.Client, error) { return sample(r, r.World.Clients, n), nil }
}

// all makes anyMembers and anyClients choose every candidate.
const all = 1000

// sample returns n random elements, or all if there are fewer.
func sample[T any](r *Run, from []T, n int) []T {
	mixed := slices.Clone(from)
	r.Rand.Shuffle(len(mixed), func(i, j int) { mixed[i], mixed[j] = mixed[j], mixed[i] })
	return mixed[:min(n, len(mixed))]
}

func (r *Run) others(m *world.Member) []*world.Member {
	return slices.DeleteFunc(slices.Clone(r.World.Members), func(other *world.Member) bool { return other == m })
}

// victim adds a name to the fault's victims, unless it is already listed.
func (r *Run) victim(name string) {
	if !slices.Contains(r.Fault.Victims, name) {
		r.Fault.Victims = append(r.Fault.Victims, name)
	}
}

func (r *Run) note(format string, args ...any) {
	if r.Fault.Detail != "" {
		r.Fault.Detail += "; "
	}
	r.Fault.Detail += fmt.Sprintf(format, args...)
}

// wait returns after d, or with the reason why ctx has ended.
func wait(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// retry is world.Until with a timeout for each attempt.
func retry(ctx context.Context, timeout time.Duration, attempt func(context.Context) error) error {
	return world.Until(ctx, func() error {
		within, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return attempt(within)
	})
}

func (r *Run) hold(ctx context.Context) error { return wait(ctx, r.For) }

// readBack reads all the data that the fault is about to roll back. Afterwards, nobody could tell
// whether a write had already been lost.
func (r *Run) readBack(ctx context.Context) error {
	if err := r.World.ReadBack(ctx, r.Fault.Cost.Rollback); err != nil {
		return fmt.Errorf("read back: %w", err)
	}
	return nil
}

// holdBeyondTTL holds an injected fault for longer than a session lives, unless err reports
// that injection failed. Then it undoes the fault and waits for the members.
func (r *Run) holdBeyondTTL(ctx context.Context, undo func() error, err error) error {
	if err == nil {
		err = wait(ctx, max(r.For, r.beyondTTL()))
	}
	if undo != nil {
		err = errors.Join(err, undo())
	}
	return errors.Join(err, r.settle(ctx))
}

// settle waits until all members are ready, even those another fault has yet to restart.
func (r *Run) settle(ctx context.Context) error {
	return world.Until(ctx, func() error { return r.World.Settle(ctx) })
}

func (r *Run) between(least, most time.Duration) time.Duration {
	return least + time.Duration(r.Rand.Int64N(int64(most-least)+1))
}

// repeat runs an action at intervals for Run.For, at least once, and records the count.
func (r *Run) repeat(ctx context.Context, pause time.Duration, action func() error) error {
	n := 0
	for end := time.Now().Add(r.For); n == 0 || time.Now().Before(end); n++ {
		if err := errors.Join(action(), wait(ctx, pause)); err != nil {
			return err
		}
	}
	r.note("%d times", n)
	return nil
}

// undoable acts on every element and returns a function that undoes the successes.
func undoable[T any](elements []T, action func(T) (undo func() error, err error)) (undo func() error, err error) {
	var done []func() error
	err = each(elements, func(one T) error {
		undo, err := action(one)
		if err == nil {
			done = append(done, undo)
		}
		return err
	})
	return func() error { return each(done, func(undo func() error) error { return undo() }) }, err
}

func each[T any](elements []T, action func(T) error) error {
	var errs []error
	for _, one := range elements {
		errs = append(errs, action(one))
	}
	return errors.Join(errs...)
}
