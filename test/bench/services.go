package main

import (
	"cmp"
	"context"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
)

// service is a lock service whose speed is measured: its servers and its client.
type service struct {
	name  string
	start func(ctx context.Context, s *deployment)
	dial  func(ctx context.Context, to target) serviceClient

	// These are set for a client in another language, which runs in a [driver]. Then dial only prepares the servers.
	language *language
	library  string
	work     work // what the driver's callers do; empty: lock and unlock

	sharedServers string // services that have the same text here take their turns on the same servers; empty: it has its own

	security    security
	leaderOnly  bool // its clients are given only the leader's address
	warmUpSteps int  // how many steps new servers need to reach their full speed
	oneUser     bool // all its clients are the first user

	// defaultSession makes fencelock's clients use Client.Lock instead of NewSession, unless sessions share a client.
	defaultSession bool
}

// serversName identifies the servers of a service among those that are running.
func (s service) serversName() string { return cmp.Or(s.sharedServers, s.name) }

// target tells a client where and how to connect.
type target struct {
	endpoints []string
	ttl       time.Duration // the TTL of the client's sessions
	login     login

	defaultSession bool // see service
}

// serviceClient is one client of a service. Closing it ends its sessions, at the latest after their TTL.
type serviceClient struct {
	open  func(ctx context.Context) (session, error)
	close func()

	// once runs a job unless another client has already run it, and opens a session if necessary. It is nil for some services.
	once func(ctx context.Context, name string, job func()) error
}

// session is one session of any service.
type session struct {
	lock   func(ctx context.Context, name string) (heldLock, error)
	lost   func() bool
	record func(l heldLock, name string) traffic.Record // the data behind a held lock
	update func(ctx context.Context, name string) error // reads and writes that data; if nil, callers lock and unlock instead
}

// heldLock is a lock or a permit.
type heldLock interface {
	Unlock(ctx context.Context) error
}

// dialer connects a client that is a single session.
type dialer func(ctx context.Context, to target) (conn, error)

// conn is a client with a single session, as a dialer returns it.
type conn struct {
	lock  func(ctx context.Context, name string) (traffic.Lock, error)
	close func()
}

// dial adapts a dialer to [service]. The loss of the client's session shows only in failed calls.
func (d dialer) dial(ctx context.Context, to target) serviceClient {
	c := must(d(ctx, to))
	s := session{
		lock: func(ctx context.Context, name string) (heldLock, error) {
			l, err := c.lock(ctx, name)
			return connLock{l}, err
		},
		lost:   func() bool { return false },
		record: func(l heldLock, _ string) traffic.Record { return l.(connLock).lock.Record },
	}
	return serviceClient{open: func(context.Context) (session, error) { return s, nil }, close: c.close}
}

type connLock struct{ lock traffic.Lock }

func (l connLock) Unlock(ctx context.Context) error { return l.lock.Unlock(ctx) }

// defaultTTL is the TTL of the other services' locks when no holder pauses.
const defaultTTL = 15 * time.Second
