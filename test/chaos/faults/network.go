//go:build linux

package faults

import (
	"context"
	"errors"
	"time"

	"github.com/fencelock/fencelock/test/chaos/world"
	"github.com/fencelock/fencelock/test/netfault"
)

func networkKinds() []Kind {
	return grouped("network", []string{network}, []string{namespaces},
		Kind{Name: "the leader is cut off", Cost: sessions(aRequest), Do: on(leader, cut(hearing, speaking))},
		Kind{Name: "the leader hears nobody", Cost: sessions(aRequest), Do: on(leader, cut(hearing))},
		Kind{Name: "the leader is not heard", Cost: sessions(aRequest), Do: on(leader, cut(speaking))},
		Kind{Name: "a follower is cut off", Cost: nothing(noticed), Do: on(follower, cut(hearing, speaking))},
		Kind{Name: "a follower hears nobody", Cost: nothing(noticed), Do: on(follower, cut(hearing))},
		Kind{Name: "a follower is not heard", Cost: nothing(noticed), Do: on(follower, cut(speaking))},
		Kind{Name: "every member is alone", Cost: sessions(aStart + aRequest), Do: on(anyMembers(all), cut(hearing))},
		Kind{Name: "two members do not reach each other", Cost: nothing(aRequest), Do: on(anyMembers(2), separate)},
		Kind{Name: "the leader's cable is pulled", Cost: sessions(silence), Do: on(leader, cut(cable))},
		Kind{Name: "the network resets what members say to the leader", Cost: sessions(aRequest), Do: on(leader, reset)},
		Kind{Name: "a client is cut off", Cost: sessions(ttl), Do: on(anyClients(1), cut(listening, asking))},
		Kind{Name: "a client hears nobody", Cost: sessions(ttl), Do: on(anyClients(1), cut(listening))},
		Kind{Name: "a client is not heard", Cost: sessions(ttl), Do: on(anyClients(1), cut(asking))},
		Kind{Name: "a follower is heard late, again and again", Cost: sessions(aRequest), Do: on(follower, hearLate)},
		Kind{Name: "one packet in five is lost", Cost: sessions(silence), Do: loseShare},
		Kind{Name: "the leader's cable is slow", Cost: sessions(silence), Do: on(leader, slowCable)},
	)
}

// way is a direction between two addresses.
type way struct{ from, to string }

func hearing(r *Run, m *world.Member) (ways []way) {
	for _, other := range r.others(m) {
		ways = append(ways, way{other.Host.Address, m.Host.Address})
	}
	return ways
}

func speaking(r *Run, m *world.Member) (ways []way) {
	for _, w := range hearing(r, m) {
		ways = append(ways, way{w.to, w.from})
	}
	return ways
}

// cable returns all ways to and from a member, including those of clients.
func cable(_ *Run, m *world.Member) []way {
	return []way{{m.Host.Address, world.Everywhere}, {world.Everywhere, m.Host.Address}}
}

// listening returns the way from the members' proxies to a client, and asking the way
// back.
func listening(r *Run, c *world.Client) []way { return []way{{r.World.Hosts.Outside, c.Host.Address}} }
func asking(r *Run, c *world.Client) []way    { return []way{{c.Host.Address, r.World.Hosts.Outside}} }

// cut closes some of the victims' ways, for longer than an election and a session take.
func cut[V any](closed ...func(*Run, V) []way) func(context.Context, *Run, []V) error {
	return func(ctx context.Context, r *Run, victims []V) error {
		var ways []way
		for _, v := range victims {
			for _, of := range closed {
				ways = append(ways, of(r, v)...)
			}
		}
		undo, err := r.lose(ways)
		return r.outlast(ctx, undo, err)
	}
}

func (r *Run) lose(ways []way) (undo func() error, err error) {
	return undoable(ways, func(w way) (func() error, error) { return r.World.Hosts.Lose(w.from, w.to) })
}

// separate separates two members from each other, while both can reach the third one.
func separate(ctx context.Context, r *Run, victims []*world.Member) error {
	a, b := victims[0].Host.Address, victims[1].Host.Address
	undo, err := r.lose([]way{{a, b}, {b, a}})
	return r.outlast(ctx, undo, err)
}

// reset resets the followers' connections to the leader, and every new one.
func reset(ctx context.Context, r *Run, victims []*world.Member) error {
	undo, err := undoable(hearing(r, victims[0]), func(w way) (func() error, error) { return r.World.Hosts.Reset(w.from, w.to) })
	return r.outlast(ctx, undo, err)
}

// hearLate holds back a follower's messages to the other members, for half a second at a
// time. A request that a client has sent to the follower and given up is then applied
// late, while the client continues with the other members under the same hold. It is
// always the same follower: if two had messages to retransmit, there would be no majority.
func hearLate(ctx context.Context, r *Run, victims []*world.Member) error {
	for end := time.Now().Add(2*r.longer() + r.For); time.Now().Before(end); {
		undo, err := r.lose(speaking(r, victims[0]))
		if err == nil {
			err = wait(ctx, r.between(450*time.Millisecond, 600*time.Millisecond)) // TCP retransmits after 0.2 s, 0.6 s, 1.4 s
		}
		if err = errors.Join(err, undo(), wait(ctx, r.between(300*time.Millisecond, 450*time.Millisecond))); err != nil {
			return err
		}
	}
	return r.settle(ctx)
}

func loseShare(ctx context.Context, r *Run) error {
	undo, err := r.World.Hosts.LoseShare(20)
	return r.outlast(ctx, undo, err)
}

// slowCable limits a member to a tenth of a leader's outgoing traffic under load.
func slowCable(ctx context.Context, r *Run, victims []*world.Member) error {
	undo, err := r.World.Hosts.Slow(victims[0].Host, 256)
	return r.outlast(ctx, undo, err)
}

func linkKinds() []Kind {
	type proxy = netfault.Proxy
	return grouped("link", []string{links}, nil,
		Kind{Name: "connections are reset", Cost: sessions(aRequest), Do: resetLinks},
		Kind{Name: "the way to one member is a black hole", Cost: nothing(silence), Do: on(anyMembers(1), disturb((*proxy).Stall))},
		Kind{Name: "the way to all members is a black hole", Cost: sessions(silence), Do: on(anyMembers(all), disturb((*proxy).Stall))},
		Kind{Name: "replies of one member are lost", Cost: nothing(silence), Do: on(anyMembers(1), disturb((*proxy).DropReplies))},
		Kind{Name: "replies of all members are lost", Cost: sessions(silence), Do: on(anyMembers(all), disturb((*proxy).DropReplies))},
		Kind{Name: "requests to all members are held", Cost: sessions(silence), Do: on(anyMembers(all), disturb((*proxy).StallRequests))},
		Kind{Name: "replies of all members are held", Cost: sessions(silence), Do: on(anyMembers(all), disturb((*proxy).StallReplies))},
		Kind{Name: "the ways to members are slow", Cost: sessions(aRequest), Do: delay},
		Kind{Name: "requests or replies are held for a second, again and again", Cost: nothing(aRequest), Do: holdShortly},
		Kind{Name: "two members refuse connections", Cost: sessions(aRequest), Do: on(anyMembers(2), disturb((*proxy).Refuse, (*proxy).Reset))},
	)
}

// disturb does something to the proxies of some members, for longer than a session lives.
func disturb(what ...func(*netfault.Proxy)) func(context.Context, *Run, []*world.Member) error {
	return func(ctx context.Context, r *Run, victims []*world.Member) error {
		for _, m := range victims {
			for _, do := range what {
				do(m.Link)
			}
		}
		err := wait(ctx, max(r.For, r.longer()))
		for _, m := range victims {
			m.Link.Pass()
		}
		return err
	}
}

func resetLinks(ctx context.Context, r *Run) error {
	return r.repeat(ctx, r.between(100*time.Millisecond, time.Second), func() error {
		for _, m := range r.World.Members {
			m.Link.Reset()
		}
		return nil
	})
}

// holdShortly holds each member's requests or replies in turn, for less than a session
// lives. Clients give up and continue under the same hold, but the request is still
// applied.
func holdShortly(ctx context.Context, r *Run) error {
	for end := time.Now().Add(2*r.longer() + r.For); time.Now().Before(end); {
		m := some(r, r.World.Members, 1)[0]
		r.victim(m.Name)
		if r.Rand.IntN(3) == 0 {
			m.Link.StallReplies()
		} else {
			m.Link.StallRequests()
		}
		err := wait(ctx, r.between(650*time.Millisecond, time.Second))
		m.Link.Pass()
		if err = errors.Join(err, wait(ctx, r.between(0, 200*time.Millisecond))); err != nil {
			return err
		}
	}
	return nil
}

// delay delays each direction by a different amount, less than a renewal's timeout.
func delay(ctx context.Context, r *Run) error {
	for _, m := range r.World.Members {
		d := r.between(50*time.Millisecond, 300*time.Millisecond)
		r.note("%s: %v", m.Name, d.Round(time.Millisecond))
		m.Link.Delay(d)
	}
	err := r.hold(ctx)
	for _, m := range r.World.Members {
		m.Link.Pass()
	}
	return err
}
