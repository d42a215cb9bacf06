//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/faults"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

const (
	// A fault is held this long, unless its kind needs longer.
	minFaultTime, maxFaultTime = 500 * time.Millisecond, 3 * time.Second

	// stepTimeout bounds the start, each round, and the end of a run. Members have to start, catch up and elect a leader,
	// and a round may read all data back twice.
	stepTimeout = 3 * time.Minute

	// recoveryTimeout bounds the outage after everything is healed. It covers dead holders' TTLs,
	// an election, leases that the new leader restarts, and requests still timing out.
	recoveryTimeout = time.Minute
)

// round injects faults and lets everything recover. It is never cut short: a fault that
// was injected is always undone. It returns an error if another round would make no sense.
func (s *scenario) round(number int, kinds []faults.Kind) error {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()

	records := make([]history.Fault, len(kinds))
	var injecting sync.WaitGroup
	for i, kind := range kinds {
		f := &records[i]
		*f = history.Fault{Kind: kind.Name, Group: kind.Group, Round: number, Cost: kind.CostWith(s.ttl)}
		run := &faults.Run{World: s.world, Fault: f, TTL: s.ttl,
			For:  minFaultTime + time.Duration(s.nemesis.rand.Int64N(int64(maxFaultTime-minFaultTime))),
			Rand: rand.New(rand.NewPCG(s.nemesis.rand.Uint64(), uint64(number)))}
		injecting.Go(func() {
			f.Begin = history.Now()
			if err := kind.Do(ctx, run); err != nil {
				f.Error = err.Error()
			}
			f.Healed = history.Now()
		})
	}
	injecting.Wait()

	healed := history.Now()
	err := s.world.Settle(ctx)
	if err == nil {
		within, cancel := context.WithTimeout(ctx, recoveryTimeout+s.ttl)
		defer cancel()
		err = s.awaitService(within, healed)
		if err == nil && len(kinds) == 1 {
			err = s.awaitRegrants(within, healed)
		}
		if err == nil {
			err = s.world.AwaitIdleHolders(within)
		}
	}

	if sample, err := s.world.Sample(); err == nil { // a busy member may not answer in time
		s.samples = append(s.samples, sample)
	}

	for _, f := range records {
		f.End = history.Now()
		s.done = append(s.done, f)
		fmt.Printf("%4d  %-44s %5.1f s + %4.1f s  %s\n",
			number, f.Kind, f.Healed.Sub(f.Begin).Seconds(), f.End.Sub(f.Healed).Seconds(), strings.TrimSpace(f.Detail+" "+f.Error))
	}
	if lost := s.idleLosses(records[0].Begin); len(lost) > 0 {
		fmt.Printf("%4d  idle holders lost their locks: %s\n", number, strings.Join(lost, ", "))
	}

	if err != nil {
		return fmt.Errorf("service did not recover after %s: %w", records[0].Kind, err)
	}
	return nil
}

// idleLosses says how many locks the idle holders of each language have lost since the given time, as in "java 2".
func (s *scenario) idleLosses(since history.Time) []string {
	counts := map[string]int{}
	for _, hold := range s.world.IdleHolds() {
		if hold.Lost >= since && hold.Lost != history.Never {
			counts[hold.Language]++
		}
	}

	var losses []string
	for _, language := range s.idle {
		if counts[language] > 0 {
			losses = append(losses, fmt.Sprint(language, " ", counts[language]))
		}
	}
	return losses
}

// awaitService waits until each target has acknowledged an operation that was sent after since.
func (s *scenario) awaitService(ctx context.Context, since history.Time) error {
	return world.Until(ctx, func() error {
		if err := s.follow(); err != nil {
			return world.Permanent{Err: err}
		}
		if i := slices.IndexFunc(s.targets, func(target string) bool { return s.latest[target] <= since }); i >= 0 {
			return fmt.Errorf("%s: no operation was acknowledged", s.targets[i])
		}
		return nil
	})
}

// awaitHTTPTransfer waits until a transfer over HTTP has been acknowledged, if the run has accounts.
// If all of them failed, Go's transfers would hide that from the checks.
func (s *scenario) awaitHTTPTransfer(ctx context.Context) error {
	if !slices.Contains(s.targets, "kv") || !slices.Contains(s.workloads, history.Accounts) {
		return nil
	}
	return world.Until(ctx, func() error {
		if err := s.follow(); err != nil {
			return world.Permanent{Err: err}
		}
		if !s.committed {
			return errors.New("no transfer over HTTP was acknowledged")
		}
		return nil
	})
}

// awaitRegrants waits until each lock has been granted after since. After a single fault, the checks measure how
// long that takes, and would blame the fault for a delay that the next round has caused. A partition may stay
// with its worker, so for locks that are not timed, an acknowledged operation counts instead.
func (s *scenario) awaitRegrants(ctx context.Context, since history.Time) error {
	return world.Until(ctx, func() error {
		if err := s.follow(); err != nil {
			return world.Permanent{Err: err}
		}
		for lock, at := range s.granted {
			if at <= since {
				return fmt.Errorf("%s was not used again", lock)
			}
		}
		return nil
	})
}

// follow reads what the clients have added to their histories.
func (s *scenario) follow() error {
	return s.follower.Poll(s.histories(), func(o history.Op) {
		switch target := history.Target(o.Lock); {
		case o.Outcome != history.OK:
		case o.Data():
			s.latest[target] = max(s.latest[target], o.Call)
			s.committed = s.committed || (o.HTTP && o.Kind == history.Apply)
			if !history.Timed(o.Lock) {
				s.granted[o.Lock] = max(s.granted[o.Lock], o.Call)
			}
		case o.Kind == history.Acquire:
			s.granted[o.Lock] = max(s.granted[o.Lock], o.Return)
		}
	})
}

// nemesis chooses each round's faults. Every kind runs once alone before any runs twice,
// and once as the first of a pair. The seed determines the order and the partners. Where
// possible, every second partner is faults.BetweenReadAndWrite: this pause is what loses
// unfenced writes, and it would otherwise be too rare to show.
type nemesis struct {
	rand     *rand.Rand
	kinds    []faults.Kind
	together int // the maximum number of simultaneous faults

	alone, first []faults.Kind // what is left of the two decks
	pair         bool          // the next round is a pair
	pairs        int           // pairs so far
}

func newNemesis(seed uint64, kinds []faults.Kind, together int) *nemesis {
	return &nemesis{rand: rand.New(rand.NewPCG(seed, 1)), kinds: kinds, together: together}
}

// round returns one kind, or two that do not disturb the same things.
func (n *nemesis) round() []faults.Kind {
	if !n.pair || n.together < 2 {
		n.pair = true
		return []faults.Kind{n.draw(&n.alone)}
	}

	n.pair = false
	one := n.draw(&n.first)
	others := slices.DeleteFunc(n.shuffled(), func(k faults.Kind) bool { return collide(one, k) })
	if len(others) == 0 {
		return []faults.Kind{one}
	}

	n.pairs++
	often := slices.IndexFunc(others, func(k faults.Kind) bool { return k.Name == faults.BetweenReadAndWrite })
	if n.pairs%2 == 1 && often >= 0 {
		return []faults.Kind{one, others[often]}
	}
	return []faults.Kind{one, others[0]}
}

// draw takes the next kind from a deck, and shuffles a new deck when it is empty.
func (n *nemesis) draw(deck *[]faults.Kind) faults.Kind {
	if len(*deck) == 0 {
		*deck = n.shuffled()
	}
	kind := (*deck)[0]
	*deck = (*deck)[1:]
	return kind
}

func (n *nemesis) shuffled() []faults.Kind {
	kinds := slices.Clone(n.kinds)
	n.rand.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
	return kinds
}

func collide(a, b faults.Kind) bool {
	return a.Name == b.Name || slices.ContainsFunc(a.Takes, func(part string) bool { return slices.Contains(b.Takes, part) })
}
