package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// fleet is a number of sessions, spread evenly over some clients.
type fleet struct {
	clients  []serviceClient
	sessions []session
	locks    []heldLock // one for each session, after hold
	closing  sync.Once
}

func openFleet(ctx context.Context, s service, servers *deployment, clients, sessions int, ttl time.Duration) *fleet {
	f := &fleet{clients: make([]serviceClient, min(clients, sessions)), sessions: make([]session, sessions)}
	if sessions > clients {
		s.defaultSession = false
	}
	to := s.target(ctx, servers, ttl)

	err := prepare(ctx, len(f.clients), func(ctx context.Context, i int) error {
		return try(func() { f.clients[i] = s.dial(ctx, to(i)) })
	})
	if err == nil {
		err = prepare(ctx, sessions, func(ctx context.Context, i int) (err error) {
			f.sessions[i], err = f.clients[i%len(f.clients)].open(ctx)
			return err
		})
	}

	if err != nil {
		f.close()
	}
	check(err, "open a session")
	return f
}

// target returns a function that tells each client of a fleet how to connect.
func (s service) target(ctx context.Context, servers *deployment, ttl time.Duration) func(client int) target {
	endpoints := servers.endpoints
	if s.leaderOnly {
		endpoints = []string{endpoints[servers.leader(ctx)]}
	}

	return func(client int) target {
		if s.oneUser {
			client = 0
		}
		return target{endpoints, ttl, servers.login(userName(client)), s.defaultSession}
	}
}

// hold makes each session take a lock of its own.
func (f *fleet) hold(ctx context.Context, prefix string) { f.holdMany(ctx, prefix, len(f.sessions)) }

// holdMany takes n locks, spread evenly over the sessions.
func (f *fleet) holdMany(ctx context.Context, prefix string, n int) {
	f.locks = make([]heldLock, n)
	check(prepare(ctx, n, func(ctx context.Context, i int) (err error) {
		f.locks[i], err = f.sessions[i%len(f.sessions)].lock(ctx, fmt.Sprint(prefix, i))
		return err
	}), "take a lock")
}

// prepare runs n steps, 128 at a time, and retries each for up to 30 s. It returns the first error.
func prepare(ctx context.Context, n int, step func(ctx context.Context, i int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	var next atomic.Int64
	check(each(128, func(int) {
		for ctx.Err() == nil {
			i := int(next.Add(1)) - 1
			if i >= n {
				break
			}

			bounded, cancel := context.WithTimeout(ctx, 30*time.Second)
			if err := world.Until(bounded, func() error { return step(bounded, i) }); err != nil {
				fail(err)
			}
			cancel()
		}
	}))
	return context.Cause(ctx)
}

// each calls do in n goroutines, waits for them, and returns their failures.
func each(n int, do func(i int)) error {
	errs := make([]error, n)
	var working sync.WaitGroup
	for i := range n {
		working.Go(func() { errs[i] = try(func() { do(i) }) })
	}
	working.Wait()
	return errors.Join(errs...)
}

func (f *fleet) sessionsLost() (n int) {
	for _, s := range f.sessions {
		if s.lost() {
			n++
		}
	}
	return n
}

// locksLost counts the locks that have ended since hold. They must be fencelock's.
func (f *fleet) locksLost() (n int) {
	for _, l := range f.locks {
		if l.(*client.Lock).Err() != nil {
			n++
		}
	}
	return n
}

// close closes the clients in parallel, because each may take seconds. It may be called twice.
func (f *fleet) close() {
	f.closing.Do(func() {
		_ = each(len(f.clients), func(i int) {
			if c := f.clients[i]; c.close != nil { // close is nil if the client failed to connect
				c.close()
			}
		})
	})
}
