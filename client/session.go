package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/lease"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

const (
	// DefaultTTL is the default time to live of a session. The locks of a dead holder
	// become free after about this time.
	DefaultTTL = 15 * time.Second

	// MinTTL is the shortest time to live that can be requested. etcd grants whole
	// seconds, and at least 1.5 election timeouts: 2 s with its defaults.
	MinTTL = time.Second

	// MaxTTL is the longest time to live that can be requested: 250,000 hours, which is
	// within etcd's limit of 9,000,000,000 s.
	MaxTTL = 250_000 * time.Hour

	// closeTime is how long Close waits for the cluster to release locks. Locks that
	// could not be released become free after their TTL.
	closeTime = 2 * time.Second
)

// Session is a lease in the cluster, its renewals, and a local deadline. Locks that are
// taken through a session never outlast it. It is safe for concurrent use.
type Session struct {
	client      *Client
	etcd        *clientv3.Client
	space       keys.Space
	log         *slog.Logger
	lease       clientv3.LeaseID
	keeper      *lease.Keeper
	journal     *journal.Journal // commits everything that the session writes
	slots       claims.Slots
	localQueues localQueues

	ctx    context.Context // ends when the session has ended
	cancel context.CancelCauseFunc
	stop   context.CancelFunc // ends the journal: at a loss, or when Close has released everything
	work   sync.WaitGroup     // the session's goroutines, and calls that use it
	ending sync.Once          // see endLease

	mu      sync.Mutex
	held    map[*handle]struct{} // everything that was granted and has not ended; nil once the session has ended
	claims  int                  // of the handles in held
	peak    int                  // the most that it has held
	churn   int                  // grants since then
	using   int                  // calls that may still get a lock
	retired bool                 // close it as soon as nothing is held or in use
}

// NewSession opens a session with its own time to live, for locks that must become free
// sooner, or survive longer outages, than those of the client's default session. The TTL
// is rounded up to whole seconds. The session lasts until it is lost or closed, by its
// own Close or the client's.
func (c *Client) NewSession(ctx context.Context, ttl time.Duration) (*Session, error) {
	if err := checkTTL(ttl); err != nil {
		return nil, err
	}
	var s *Session
	err := c.during(ctx, func(ctx context.Context) (err error) {
		s, err = c.openSession(ctx, ttl)
		return err
	})
	return s, err
}

func checkTTL(ttl time.Duration) error {
	if ttl < MinTTL || ttl > MaxTTL {
		return fmt.Errorf("session TTL %v: want %v to %v", ttl, MinTTL, MaxTTL)
	}
	return nil
}

// openSession requests a lease and starts to renew it.
func (c *Client) openSession(ctx context.Context, ttl time.Duration) (*Session, error) {
	ctx, cancel := outcome.WithTimeout(ctx, c.config.DialTimeout)
	defer cancel()
	if err := c.members.CheckCluster(ctx); err != nil { // it may wait, which must not count against the TTL
		return nil, outcome.ReadError(ctx, "open a session", err, c.etcd.Endpoints())
	}
	granted, err := lease.Grant(ctx, c.etcd, c.members, c.clock, ttl)
	if err != nil {
		return nil, outcome.ReadError(ctx, "open a session", err, c.etcd.Endpoints())
	}
	s := &Session{client: c, etcd: c.etcd, space: c.space, lease: granted.ID, held: map[*handle]struct{}{}, localQueues: localQueues{of: map[string]*localQueue{}}}
	s.log = c.log.With("session", fmt.Sprintf("%x", int64(granted.ID)))
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.keeper = granted.Keep(c.config.Observer.Renewed, s.lost)
	writing, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.journal = journal.New(writing, c.etcd, c.members, c.space, granted.ID, func(why error) { s.keeper.End(fmt.Errorf("%w: %w", ErrLost, why)) })
	if refused := c.remember(s); refused != nil { // before it can end
		s.keeper.End(fmt.Errorf("%w: %w", ErrLost, refused))
	}
	s.work.Go(s.keeper.Run)
	s.work.Go(func() { s.keeper.CheckKeys(s.ctx, c.etcd, c.members, s.lease, c.checkInterval, s.claimsHeld) })
	return s, nil
}

// lost ends all locks of the session. The lease's Keeper calls it once, whatever ended
// the lease.
func (s *Session) lost(cause error) {
	if errors.Is(cause, ErrLost) {
		s.log.Warn("session lost, and all its locks", "error", cause)
		s.stop()
	}
	s.mu.Lock()
	held := s.held
	s.held = nil
	s.mu.Unlock()
	for h := range held {
		h.lose(lockError(cause))
	}
	s.cancel(cause)
	if errors.Is(cause, ErrLost) {
		s.client.forget(s, cause)
	}
}

// lockError returns the error of a session's locks, given why the session has ended. It
// returns nil if the session has not ended.
func lockError(cause error) error {
	if errors.Is(cause, ErrClosed) {
		return fmt.Errorf("%w: released when its session was closed: %w", ErrNotHeld, ErrClosed)
	}
	return cause
}

// use returns a child of ctx that ends with the session. Close waits until done is
// called.
func (s *Session) use(ctx context.Context) (_ context.Context, done func(), err error) {
	if err := s.keeper.Err(); err != nil {
		return nil, nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held == nil { // it ended in the meantime
		return nil, nil, s.keeper.Err()
	}
	s.work.Add(1)
	s.using++
	ctx, cancel := until(ctx, s.ctx)
	return ctx, func() {
		cancel()
		s.mu.Lock()
		s.using--
		s.closeIfDone()
		s.mu.Unlock()
		s.work.Done()
	}, nil
}

// until returns a child of ctx that also ends with another context.
func until(ctx, end context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(end, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// closeIfDone closes a retired session that is no longer needed. The caller holds s.mu.
func (s *Session) closeIfDone() {
	if s.retired && s.held != nil && len(s.held) == 0 && s.using == 0 {
		s.client.background(func() { _ = s.Close() }) // what it cannot release ends with its TTL
	}
}

// TTL returns the time to live that the cluster granted.
func (s *Session) TTL() time.Duration { return s.keeper.TTL() }

// Lease returns the ID of the session's lease in etcd.
func (s *Session) Lease() int64 { return int64(s.lease) }

// Done returns a channel that is closed when the session has ended, whether it was lost
// or closed.
func (s *Session) Done() <-chan struct{} { return s.keeper.Done() }

// Err returns nil while the session lasts, and then ErrLost or ErrClosed, with the
// reason. It reads the clock, so it is right as soon as a paused process continues.
func (s *Session) Err() error { return s.keeper.Err() }

// Close releases all locks of the session. It returns within a few seconds even if no
// member answers. Locks that could not be released by then become free after their TTL.
// Close may be called twice.
func (s *Session) Close() error {
	s.keeper.End(fmt.Errorf("session: %w", ErrClosed)) // passes the deletion of all claims to the journal
	overdue := time.AfterFunc(closeTime, s.stop)
	defer overdue.Stop()
	s.work.Wait()
	s.journal.Flush()
	s.stop()
	defer s.client.forget(s, ErrClosed) // not earlier, because locks were still being released
	return s.revokeLease(context.Background())
}

// revokeLease revokes the lease, which deletes all of its claims. It leaves the lease alone
// if another process writes under the same session, for example on a copy of this
// machine.
func (s *Session) revokeLease(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, closeTime)
	defer cancel()
	if copied, err := s.journal.Copied(ctx); copied || err != nil {
		return err
	}
	_, err := outcome.Ask(ctx, s.client.members, func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) { return s.etcd.Revoke(ctx, s.lease) })
	if err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil
	}
	return fmt.Errorf("close session %x: its lease could not be revoked, and expires after its TTL of %v: %w", int64(s.lease), s.TTL(), err)
}

// valueOf returns the value of claims that are put now for a goal.
func (s *Session) valueOf(ctx context.Context, g goal) (keys.ClaimValue, error) {
	seal, err := s.begin(ctx, g)
	if err != nil {
		return keys.ClaimValue{}, err
	}
	labels := map[string]string{}
	maps.Copy(labels, s.client.config.Labels)
	maps.Copy(labels, g.labels)
	return keys.ClaimValue{
		Owner:  s.client.config.Owner,
		Mode:   g.kind.Mode(),
		Since:  time.Now().UTC().Truncate(time.Millisecond),
		Labels: labels,
		Value:  g.value,
		Seal:   seal,
	}, nil
}

// begin starts the journal. The journal's seal is stored next to the first lock that is
// wanted, because a user who may take that lock may also write there. begin returns where
// the seal is, for clients that watch the lock.
func (s *Session) begin(ctx context.Context, g goal) (seal string, err error) {
	return s.journal.Begin(ctx, keys.SealAt(g.names[0], g.kind == claims.Permit))
}

// checkInterval returns how often sessions check that their claims still exist. The
// answers list all claims, so a client with thousands of them asks less often.
func (c *Client) checkInterval() time.Duration {
	return time.Second * time.Duration(1+c.held.Load()/2500)
}

// claimsHeld returns the keys of all held claims, each with a function that ends its
// handle if another client has deleted the claim.
func (s *Session) claimsHeld() map[string]func() {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make(map[string]func(), len(s.held))
	for h := range s.held {
		for _, c := range h.claims {
			all[c.key] = func() {
				if !h.ending.Load() {
					h.lose(fmt.Errorf("%w: its claim %s is gone: it was broken", ErrLost, c.key))
				}
			}
		}
	}
	return all
}
