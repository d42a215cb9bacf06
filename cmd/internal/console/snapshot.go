package console

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	maxSessions     = 500         // the maximum number of sessions to query for a snapshot
	deadlockTimeout = time.Second // limits the search for deadlocks in a snapshot
)

// snapshot is everything that the pages show, at one moment. Once it is in a cache, it never changes.
type snapshot struct {
	at      time.Time
	expires time.Time // when to read the locks again
	outage  bool      // the locks could not be read
	read    time.Time // when the locks were last read; zero if never

	locks     []lock // locks and semaphores, sorted by name
	stuck     int    // the number of stuck locks
	unchecked int    // the number of locks that may be stuck, but were not examined in full

	graph *diagnose.Graph // who waits for whom among the locks; nil if they have never been read

	// These depend on the login, so they are set only in a viewer's own copy.
	members  []member  // sorted by name
	surveyed time.Time // when the last survey of the members ended
}

// due returns when to take the next snapshot. The members are surveyed often, however long it takes to read the locks.
func (s *snapshot) due() time.Time {
	if survey := s.surveyed.Add(surveyInterval); survey.Before(s.expires) {
		return survey
	}
	return s.expires
}

// list reads all locks and semaphores below the prefixes.
func (c *Console) list(ctx context.Context, prefixes []string) ([]inspect.Queue, error) {
	var locks, semaphores []inspect.Queue
	for _, prefix := range prefixes {
		for info, err := range inspect.Locks(ctx, c.core, prefix) {
			if err != nil {
				return nil, err
			}
			locks = append(locks, info)
		}

		found, err := inspect.Semaphores(ctx, c.core, prefix)
		if err != nil {
			return nil, err
		}
		semaphores = append(semaphores, found...)
	}
	return append(locks, semaphores...), nil
}

// describe adds the sessions of up to maxSessions holders, starting with the locks that have waiters.
func describe(ctx context.Context, c *core.Core, locks []inspect.Queue) []diagnose.Lock {
	var holders []keys.Claim
	leases := map[int64]bool{}
	choose := func(claims []keys.Claim) {
		for _, claim := range claims {
			if len(holders) < maxSessions && !leases[claim.Lease] {
				leases[claim.Lease] = true
				holders = append(holders, claim)
			}
		}
	}

	for _, all := range []bool{false, true} {
		for _, info := range locks {
			if all || len(info.Waiters) > 0 {
				choose(info.Holders)
			}
		}
	}
	sessions := diagnose.Sessions(ctx, c, holders, nil)

	list := make([]diagnose.Lock, 0, len(locks))
	for _, info := range locks {
		list = append(list, diagnose.LockOf(info, sessions))
	}
	return list
}

// setLocks replaces the locks of s, and finds out which are stuck.
func (s *snapshot) setLocks(ctx context.Context, all []diagnose.Lock) {
	slices.SortFunc(all, func(a, b diagnose.Lock) int {
		return cmp.Or(diagnose.CompareNames(a.Name, b.Name), cmp.Compare(a.Limit, b.Limit)) // a lock sorts before a semaphore
	})

	graph := diagnose.NewGraph()
	for _, l := range all {
		if !l.Semaphore {
			graph.Add(l)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, deadlockTimeout)
	defer cancel()

	s.graph = graph
	s.locks = make([]lock, len(all))
	s.stuck = 0
	s.unchecked = 0
	for i, l := range all {
		s.locks[i] = lock{Lock: l, snapshot: s}
		if s.outage {
			continue
		}

		s.locks[i].Why = graph.WhyStuck(ctx, l)
		switch {
		case s.locks[i].Why != "":
			s.stuck++
		case len(l.Waiters) > 0 && (ctx.Err() != nil || slices.ContainsFunc(l.Holders, diagnose.Claim.Unchecked)):
			s.unchecked++
		}
	}
}

// find returns a lock or semaphore. If it is not in the snapshot, it is free.
func (s *snapshot) find(name string, semaphore bool) lock {
	for _, l := range s.locks {
		if l.Name == name && l.Semaphore == semaphore {
			return l
		}
	}
	return lock{Lock: diagnose.Lock{Name: name, Semaphore: semaphore}, snapshot: s}
}
