package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/chaos/world"
)

// fleetService is a lock service whose clients open sessions.
type fleetService struct {
	name  string
	start func(ctx context.Context, s *deployment)
	dial  func(endpoints []string, ttl time.Duration) fleetClient
}

// fleetClient is one client of a service. Closing it ends its sessions, at the latest
// after their TTL.
type fleetClient struct {
	open  func(ctx context.Context) (session, error)
	close func()
}

// session is one session of any service.
type session struct {
	lock func(ctx context.Context, name string) (heldLock, error)
	lost func() bool
}

// heldLock is a lock or a permit.
type heldLock interface {
	Unlock(ctx context.Context) error
}

// use takes and releases a lock.
func (s session) use(ctx context.Context, name string) error {
	l, err := s.lock(ctx, name)
	if err != nil {
		return err
	}
	return l.Unlock(ctx)
}

// fencelockFleet takes locks, or the permits of semaphores if limit is above zero.
func fencelockFleet(limit int) fleetService {
	return fleetService{"fencelock", startFencelock, func(endpoints []string, ttl time.Duration) fleetClient {
		return dialFencelock(client.Config{Endpoints: endpoints}, ttl, limit)
	}}
}

func dialFencelock(cfg client.Config, ttl time.Duration, limit int) fleetClient {
	c := must(client.New(cfg))
	open := func(ctx context.Context) (session, error) {
		s, err := c.NewSession(ctx, ttl)
		lock := func(ctx context.Context, name string) (heldLock, error) {
			if limit > 0 {
				return s.Semaphore(name, limit).Acquire(ctx)
			}
			return s.Lock(ctx, name)
		}
		return session{lock, func() bool { return s.Err() != nil }}, err
	}
	return fleetClient{open, func() { c.Close() }}
}

// mutexFleet uses the lock recipe of etcd's client, on a plain etcd.
func mutexFleet() fleetService {
	return fleetService{"etcd Mutex", startPlainEtcd, func(endpoints []string, ttl time.Duration) fleetClient {
		c := dialEtcd(endpoints, "")
		open := func(context.Context) (session, error) {
			s, err := concurrency.NewSession(c, concurrency.WithTTL(int(ttl.Seconds())))
			lock := func(ctx context.Context, name string) (heldLock, error) {
				l := concurrency.NewMutex(s, name)
				return l, l.Lock(ctx)
			}
			return session{lock, func() bool { return s.Ctx().Err() != nil }}, err
		}
		return fleetClient{open, func() { c.Close() }}
	}}
}

// zooKeeperFleet needs a client for each session, because a ZooKeeper client has only one.
func zooKeeperFleet() fleetService {
	return fleetService{"ZooKeeper", startZooKeeper, func(endpoints []string, ttl time.Duration) fleetClient {
		c := dialZooKeeper(endpoints, ttl)
		open := func(context.Context) (session, error) {
			_, _, err := c.Exists("/") // waits for the session
			id := c.SessionID()
			lock := func(_ context.Context, name string) (heldLock, error) {
				l := zk.NewLock(c, "/"+name, zk.WorldACL(zk.PermAll))
				return zooKeeperLock{l}, l.Lock()
			}
			return session{lock, func() bool { return c.SessionID() != id }}, err
		}
		return fleetClient{open, c.Close}
	}}
}

type zooKeeperLock struct{ lock *zk.Lock }

func (l zooKeeperLock) Unlock(context.Context) error { return l.lock.Unlock() }

// fleet is a number of sessions, spread evenly over some clients.
type fleet struct {
	clients  []fleetClient
	sessions []session
	locks    []heldLock // one for each session, after hold
}

func openFleet(ctx context.Context, service fleetService, endpoints []string, clients, sessions int, ttl time.Duration) *fleet {
	f := &fleet{clients: make([]fleetClient, min(clients, sessions)), sessions: make([]session, sessions)}
	check(f.prepare(ctx, func(_ context.Context, i int) (err error) {
		defer func() { // a failure in this goroutine would end the program, and leave its servers running
			if cause := recover(); cause != nil {
				err = fmt.Errorf("%v", cause)
			}
		}()
		if i < len(f.clients) {
			f.clients[i] = service.dial(endpoints, ttl)
		}
		return nil
	}), service.name, "connect")
	check(f.prepare(ctx, func(ctx context.Context, i int) (err error) {
		f.sessions[i], err = f.clients[i%clients].open(ctx)
		return err
	}), service.name, "open a session")
	return f
}

// hold makes each session take a lock of its own.
func (f *fleet) hold(ctx context.Context, prefix string) {
	f.locks = make([]heldLock, len(f.sessions))
	check(f.prepare(ctx, func(ctx context.Context, i int) (err error) {
		f.locks[i], err = f.sessions[i].lock(ctx, fmt.Sprint(prefix, i))
		return err
	}), "take a lock")
}

// prepare runs a step for each session, 128 at a time, and retries it for up to 30 s. It
// returns the first error.
func (f *fleet) prepare(ctx context.Context, step func(ctx context.Context, i int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var next atomic.Int64
	_ = workerPool{workers: 128}.each(func(int) error {
		for ctx.Err() == nil {
			i := int(next.Add(1)) - 1
			if i >= len(f.sessions) {
				break
			}
			bounded, cancel := context.WithTimeout(ctx, 30*time.Second)
			if err := world.Until(bounded, func() error { return step(bounded, i) }); err != nil {
				fail(err)
			}
			cancel()
		}
		return nil
	})
	return context.Cause(ctx)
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

// close closes the clients in parallel, because each may take seconds.
func (f *fleet) close() {
	_ = workerPool{workers: len(f.clients)}.each(func(i int) error {
		f.clients[i].close()
		return nil
	})
}
