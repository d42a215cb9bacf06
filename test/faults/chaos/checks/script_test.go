//go:build long

package checks

import (
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// script writes a short history, either just inside an excuse or just outside it.
// The TTL is 2 s, an election takes 1 s, and operations take no time.
type script struct {
	Input
	outside bool
	lock    string // the lock of the next operations
	ops     []*op
	faults  []*history.Fault
}

func newScript(lock string, outside bool) *script {
	in := Input{TTL: 2 * time.Second, Election: time.Second, Store: &history.Store{}}
	return &script{Input: in, outside: outside, lock: lock}
}

func (s *script) input() Input {
	in := s.Input
	for _, o := range s.ops {
		in.Ops = append(in.Ops, *o)
	}
	for _, f := range s.faults {
		in.Faults = append(in.Faults, *f)
	}
	return in
}

// either returns the value for the script's side of the edge.
func either[T any](s *script, inside, outside T) T {
	if s.outside {
		return outside
	}
	return inside
}

// until returns a moment next to an edge at which an excuse ends.
func (s *script) until(edge history.Time) history.Time { return either(s, edge-ms, edge+ms) }

// from returns a moment next to an edge at which an excuse begins.
func (s *script) from(edge history.Time) history.Time { return either(s, edge+ms, edge-ms) }

// do adds an acknowledged operation to the hold of a grant.
func (s *script) do(grant *op, kind history.Kind, at history.Time) *op {
	o := &op{Event: grant.Event, Call: at, Return: at}
	o.ID = len(s.ops) + 1
	o.Hold = grant.ID
	o.Kind = kind
	o.Outcome = history.OK
	s.ops = append(s.ops, o)
	return o
}

func (s *script) grant(client string, token int64, at history.Time) *op {
	e := history.Event{Client: client, Lock: s.lock, Token: token, Claim: token, Deadline: 100 * second}
	return s.do(&op{Event: e}, history.Acquire, at)
}

// write stores "x", in a register or a set.
func (s *script) write(token int64, at history.Time) *op {
	o := s.grant("c1.1", token, at)
	o.Kind, o.Value = history.Put, "x"
	if history.Workload(s.lock) == "set" {
		o.Kind = history.Add
	}
	return o
}

// read finds a value in a register or a set, or nothing if value is empty.
func (s *script) read(token int64, at history.Time, value string) *op {
	o := s.grant("c2.1", token, at)
	o.Kind, o.Seen = history.Get, value
	if history.Workload(s.lock) == "set" {
		o.Kind = history.List
		if value != "" {
			o.Items = []string{value}
		}
	}
	return o
}

func (s *script) fault(group string, begin, healed history.Time, victims ...string) *history.Fault {
	f := &history.Fault{Group: group, Round: 1, Begin: begin, Healed: healed, End: healed, Victims: victims}
	s.faults = append(s.faults, f)
	return f
}

// rollback adds a fault of one second that may return the lock's target to since.
func (s *script) rollback(since, begin history.Time) *history.Fault {
	f := s.fault("cluster", begin, begin+second)
	f.Cost = history.Cost{Rollback: history.Target(s.lock), Since: since, SinceEnd: since}
	return f
}

func (s *script) pause(client string, begin, healed history.Time) {
	s.fault("client", begin, healed, client).Cost.Pauses = true
}

func (s *script) kill(client string, at history.Time) {
	s.fault("client", at, at, client).Kind = "kill -9"
}

func (s *script) revoke(client string, at history.Time) *history.Fault {
	f := s.fault("lock", at, at, client)
	f.Kind = history.Revocation
	f.Cost.Sessions = true
	return f
}

// breakClaim breaks a claim of c1 as the simulator does.
func (s *script) breakClaim(lock string, token int64, at history.Time) *op {
	s.revoke("c1", at).Kind = history.BrokenClaim
	return s.do(&op{Event: history.Event{Client: "operator", Lock: lock, Claim: token}}, history.Break, at)
}

// claim records in the store that claim 1 of c1, on lease 7, exists from 5 s until end. Revision 9 deletes it.
func (s *script) claim(end history.Time) *history.Claim {
	s.Store.Claims = []history.Claim{{Lock: s.lock, Owner: "c1.1", Token: 1, Ended: 9, Lease: 7, From: 5 * second, Until: end}}
	return &s.Store.Claims[0]
}

// job lets c1 run a job's function with a token.
func (s *script) job(token int64, begin, end history.Time) {
	o := s.grant("c1.1", token, begin)
	o.Kind = history.Run
	o.Return = end
}

// overlap lets c1 hold token 1 from 5 s until end, although c2 is granted token 2 at 10 s. It returns c1's grant.
func (s *script) overlap(end history.Time) *op {
	grant := s.grant("c1.1", 1, 5*second)
	s.do(grant, history.Release, end)
	s.do(s.grant("c2.1", 2, 10*second), history.Release, 50*second)
	return grant
}

// lateGrant lets c1 ask at 5 s, and learn of token 1 at 11 s, a second after c2 was granted token 2.
func (s *script) lateGrant() (late, successor *op) {
	late = s.grant("c1.1", 1, 11*second)
	late.Call = 5 * second
	return late, s.grant("c2.1", 2, 10*second)
}

// loss tells c1, which has held token 1 since 5 s and has its deadline at 10 s, that its lock is lost.
func (s *script) loss(at history.Time) *op {
	o := s.do(s.grant("c1.1", 1, 5*second), history.Lost, at)
	o.Deadline = 10 * second
	return o
}

// refusal refuses a write of c1 at 10 s. c1 has held token 1 since 5 s.
func (s *script) refusal() (grant, write *op) {
	grant = s.grant("c1.1", 1, 5*second)
	write = s.do(grant, history.Put, 10*second)
	write.Outcome = history.Refused
	return grant, write
}

// wait lets c2 wait for token 2 from 5 s until end.
func (s *script) wait(end history.Time) *op {
	o := s.grant("c2.1", 2, end)
	o.Call = 5 * second
	return o
}

// step lets a call that holds some locks wait for the next, and get it. It begins at revision 1.
func (s *script) step(client, next string, begin, end history.Time, holding ...string) *op {
	o := s.do(&op{Event: history.Event{Client: client, Lock: next, Holding: holding}}, history.Step, begin)
	o.Return, o.Before = end, 1
	return o
}

// setOverlap is like overlap, but c1 holds the lock in a set with kv/set/0, whose token is 3.
func (s *script) setOverlap(end history.Time) {
	s.overlap(end).Mode = history.All
	other := s.grant("c1.1", 3, 5*second)
	other.Lock, other.Mode = "kv/set/0", history.All
}

// otherGrants grants another lock n times.
func (s *script) otherGrants(n int, at history.Time) {
	for i := range n {
		s.grant("c3.1", int64(100+i), at).Lock = "kv/counter/1"
	}
}
