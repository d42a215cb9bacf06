// Package session manages the lifetime of a client's session: its lease, its journal, and the calls and locks that use it.
// Package client takes locks in a [Session], and package kvstore writes through it.
package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/journal"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/wait"
)

// closeTime is how long Close waits for the cluster to release locks.
const closeTime = 2 * time.Second

// Session is a lease, the Keeper that renews it, and the journal of its writes. It is safe for concurrent use.
type Session struct {
	*lease.Keeper
	Core      *core.Core
	Lease     *lease.Lease
	Journal   *journal.Journal
	CloseTime time.Duration // the constant, unless a test has changed it
	Retired   atomic.Bool   // it takes no new locks

	Context context.Context // ends with the session
	Writing context.Context // ends when the session is lost, or Close has released everything
	Drained context.Context // ends when a retired session is no longer used, and should be closed

	stopWriting, drain context.CancelFunc
	work               sync.WaitGroup // what Close waits for
	ending             sync.Once      // see EndLease

	mu    sync.Mutex
	pins  int // calls and locks that use it
	ended bool
}

// New returns the session of a lease, which the caller must Start. onEnd is called once, whatever ends the session.
func New(c *core.Core, renewer *lease.Renewer, granted *lease.Lease, onEnd func(cause error)) *Session {
	ctx, cancel := context.WithCancelCause(context.Background())
	s := &Session{Core: c, Lease: granted, CloseTime: closeTime, Context: ctx}
	s.Writing, s.stopWriting = context.WithCancel(context.Background())
	s.Drained, s.drain = context.WithCancel(context.Background())
	s.Journal = journal.New(s.Writing, c.Conn, c.Space, granted.ID, s.Lose)
	s.Keeper = renewer.Keep(granted, func(cause error) {
		if errors.Is(cause, lease.ErrLost) {
			s.stopWriting()
		}
		s.mu.Lock()
		s.ended = true
		s.mu.Unlock()
		onEnd(cause)
		cancel(cause)
	})
	return s
}

// Lose marks the session as lost.
func (s *Session) Lose(cause error) { s.End(fmt.Errorf("%w: %w", lease.ErrLost, cause)) }

// Enter pins the session, and makes Close wait, until Leave is called. It fails if the session has ended.
func (s *Session) Enter() error {
	if err := s.Err(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended { // in the meantime
		return s.Err()
	}
	s.work.Add(1)
	s.pins++
	return nil
}

// Leave undoes Enter.
func (s *Session) Leave() {
	s.Unpin()
	s.work.Done()
}

// Go runs f in a goroutine that Close waits for. The caller must have entered the session.
func (s *Session) Go(f func()) { s.work.Go(f) }

// Pin keeps a retired session from being drained until Unpin is called.
func (s *Session) Pin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pins++
}

// Unpin undoes Pin.
func (s *Session) Unpin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pins--
	if s.pins == 0 && s.Retired.Load() && !s.ended {
		s.drain()
	}
}

// Close ends the session, commits what is left in its journal, and revokes its lease.
func (s *Session) Close() error {
	s.End(fmt.Errorf("session: %w", core.ErrClosed)) // onEnd passes the deletion of all claims to the journal
	overdue := time.AfterFunc(s.CloseTime, s.stopWriting)
	defer overdue.Stop()
	s.work.Wait()
	s.Journal.Flush()
	s.stopWriting()
	return s.revokeLease(context.Background())
}

// revokeLease revokes the lease, which deletes all of its claims. It leaves the lease alone
// if another process writes under the same session, for example on a copy of this
// machine.
func (s *Session) revokeLease(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.CloseTime)
	defer cancel()
	if copied, err := s.Journal.Copied(ctx); copied || err != nil {
		return err
	}
	if err := s.Lease.Revoke(ctx); err != nil {
		return fmt.Errorf("close session %x: its lease could not be revoked, and expires after its TTL of %v: %w",
			int64(s.Lease.ID), s.TTL(), err)
	}
	return nil
}

// EndLease revokes the lease of a session that has ended or, if the cluster refuses that,
// waits until it expires. It gives up when the client is closed. All callers share one
// attempt.
func (s *Session) EndLease() {
	ctx := s.Core.Context()
	s.ending.Do(func() {
		backoff := wait.Backoff{Max: time.Second}
		for ctx.Err() == nil {
			if err := s.revokeLease(ctx); err == nil || conn.Answered(err) && s.leaseExpired(ctx) {
				return
			}
			backoff.Sleep(ctx)
		}
	})
}

// leaseExpired reports whether the cluster no longer has the lease. The query needs no permissions.
func (s *Session) leaseExpired(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, closeTime)
	defer cancel()
	state, err := s.Core.Conn.Etcd.TimeToLive(ctx, s.Lease.ID)
	return err == nil && state.GrantedTTL == 0 // TTL is also negative before the keys are deleted
}

// Commit is a write that has been submitted to a session, which applies it at most once.
type Commit struct {
	session *Session
	write   *journal.Write // nil if the session had already ended
}

// Submit puts a write into the journal. The caller must call Wait once: the session does not close before that.
func (s *Session) Submit(w *journal.Write, when journal.Timing) Commit {
	if s.Enter() != nil {
		return Commit{session: s}
	}
	s.Journal.Submit(w, when)
	return Commit{session: s, write: w}
}

// Wait returns nil once the write has an outcome. Its error begins with op, and matches fencing.ErrUncertain unless the
// write was not applied and never will be. If the session ended first, the error matches [journal.ErrOver].
func (c Commit) Wait(ctx context.Context, op string) error {
	s, err := c.session, journal.ErrOver
	if c.write != nil {
		defer s.Leave()
		err = s.Journal.Wait(ctx, c.write)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, journal.ErrOver):
		return fmt.Errorf("%s: %w: %w", op, cmp.Or(LockError(s.Err()), lease.ErrLost), journal.ErrOver)
	case errors.Is(err, journal.ErrUnanswered), errors.Is(err, journal.ErrUnknown):
		s.trackUncertain(c.write)
	}
	return s.Journal.Explain(ctx, op, err)
}

// trackUncertain keeps a write pending for as long as it can still be applied.
func (s *Session) trackUncertain(w *journal.Write) {
	c := s.Core
	decided := c.Pending.Add(w.Locks...)
	c.Background(func() {
		select {
		case <-w.Done():
			if errors.Is(w.Err, journal.ErrUnknown) { // the session has ended, but its lease may not have
				s.EndLease()
			}
		case <-c.Context().Done():
		}
		if c.Context().Err() == nil { // Close leaves the write undecided, and cancels the reads that wait for it
			decided()
		}
	})
}
