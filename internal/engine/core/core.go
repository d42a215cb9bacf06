// Package core holds what all parts of one client share: its connection, its namespace, its lifetime, and its
// pending writes. The packages above it, such as kvstore, remote, inspect and breaks, are given a [Core]. The
// commands and the subpackages of client obtain a client's Core through its [Handle].
//
// # Goroutines
//
// A call that needs no session runs within [Core.WhileOpen], and its goroutines are started by [Core.Background] or
// [Core.HoldRenewer]. [Core.Stop] cancels them and waits. Each session tracks its own calls and goroutines, and waits
// for them when it is closed. The connection can be closed once the core has stopped and the sessions are closed.
package core

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// ErrClosed means that the client or session was closed.
var ErrClosed = errors.New("closed")

// Config configures a Core. All fields are required.
type Config struct {
	Conn     *conn.Conn
	Space    keys.Space    // builds the etcd keys of the client's namespace
	Claimant keys.Claimant // how the client describes itself in its claims: the default owner and labels
	Log      *slog.Logger

	Refused func(context.Context, fencing.Sequencer, error) // called when the store refuses a token
}

// Core is what all parts of one client share. It is safe for concurrent use.
type Core struct {
	Config
	Clock         lease.Clock
	PendingWrites PendingWrites
	Lines         queue.Lines

	// HoldRenewer renews the leases of holds while they wait in a queue. A hold is a lock that belongs to no process;
	// see package remote. Holds have a renewer of their own so that they cannot delay the renewals of sessions.
	HoldRenewer *lease.Renewer

	ctx  context.Context // ends with Stop
	stop context.CancelFunc
	work sync.WaitGroup // calls and goroutines that must end before the connection is closed

	mu      sync.Mutex
	stopped bool // nothing may be added to work
}

// New returns a core. The caller closes the connection after it has called Stop.
func New(cfg Config) *Core {
	c := &Core{Config: cfg, Clock: lease.NewClock(), PendingWrites: PendingWrites{byLock: map[string][]chan struct{}{}}}
	c.HoldRenewer = lease.NewRenewer(cfg.Conn, c.Clock, func(time.Duration, error) {})
	c.ctx, c.stop = context.WithCancel(context.Background())
	return c
}

// ClusterID returns the ID of the cluster. It changes when the cluster is recreated or restored.
func (c *Core) ClusterID(ctx context.Context) (uint64, error) {
	return Call(ctx, c, "read the cluster's ID", func(ctx context.Context) (uint64, error) { return conn.ClusterID(ctx, c.Conn.Etcd) })
}

// Queue returns the queue of a lock or semaphore, with Permits unset.
func (c *Core) Queue(name string, mode keys.Mode) queue.Queue {
	return queue.Queue{Space: c.Space, Lock: name, Mode: mode}
}

// ClaimValue returns the value for a new claim. The claimant's owner and labels default to those of the client.
func (c *Core) ClaimValue(claimant keys.Claimant) keys.ClaimValue {
	return keys.ClaimValue{Claimant: claimant.WithDefaults(c.Claimant), Since: Now()}
}

// GrantLease grants a lease for keys that belong to no session of this process.
func (c *Core) GrantLease(ctx context.Context, op string, ttl time.Duration) (*lease.Ref, error) {
	ctx, cancel := c.Conn.WithTimeout(ctx)
	defer cancel()
	granted, err := lease.Grant(ctx, c.Conn, c.Clock, ttl)
	if err != nil {
		return nil, c.Conn.NoEffectError(ctx, op, err)
	}
	return granted, nil
}

// Revoke revokes, in the background, a lease that this client granted and no longer needs. If that fails, the lease expires.
func (c *Core) Revoke(ctx context.Context, l *lease.Ref) {
	c.CleanUp(ctx, func(ctx context.Context) { _ = l.Revoke(ctx) })
}

// Now returns the current time in the form that claims and runs record.
func Now() time.Time { return time.Now().UTC().Truncate(time.Millisecond) }
