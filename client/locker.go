package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/lease"
	"github.com/fencelock/fencelock/internal/wait"
)

// locker has the methods with which a [Client] and a [Session] take locks.
type locker struct {
	client  *Client
	session *Session // nil: the client's default session
}

// lock acquires the locks of a request in the locker's session. It starts over while the cluster is
// unavailable, until ctx ends; a try gets only the request timeout.
func (l locker) lock(ctx context.Context, req request) (h *handle, err error) {
	if err := req.check(ctx); err != nil {
		return nil, err
	}
	began, observed := time.Now(), context.WithoutCancel(ctx)
	defer func() { l.client.config.Observer.Acquired(observed, req.names, time.Since(began), err) }()
	if req.try {
		var cancel context.CancelFunc
		ctx, cancel = l.client.core.Conn.WithTimeout(ctx)
		defer cancel()
	}
	var backoff wait.Backoff
	for {
		h, err = l.lockOnce(ctx, req)
		switch {
		case l.needsNewSession(err):
		case !errors.Is(err, ErrUnavailable), l.client.core.Conn.HandshakeFailed():
			return h, err
		case !backoff.Sleep(ctx):
			return nil, withCause(err, conn.CallerErr(ctx))
		}
	}
}

// lockOnce acquires the locks in the current session, and gives up if that ends.
func (l locker) lockOnce(caller context.Context, req request) (*handle, error) {
	s, err := l.currentSession(caller)
	if err != nil {
		return nil, fmt.Errorf("%v: %w", req, err)
	}
	ctx, done, err := s.use(caller)
	if err != nil {
		return nil, fmt.Errorf("%v: %w: %w", req, errNoClaim, err)
	}
	defer done()
	t := &sessionTicket{claimSet: claimSet{client: l.client, request: req}, session: s}
	err = acquire(ctx, t)
	return t.handle, err
}

// errNoClaim means that the session ended before it had a claim, so the caller has lost nothing.
var errNoClaim = errors.New("no claim could be put")

// needsNewSession reports whether an acquisition has failed only because the default session was
// lost: before it had a claim, or in an outage or a pause. If somebody has ended its claim or its
// lease by hand, the caller is told.
func (l locker) needsNewSession(err error) bool {
	return l.session == nil && l.client.core.ErrIfClosed() == nil && (errors.Is(err, errNoClaim) || errors.Is(err, lease.ErrDeadline))
}

// withCause returns an error that also matches cause, which may be nil.
func withCause(err, cause error) error {
	if cause == nil || errors.Is(err, cause) {
		return err
	}
	return fmt.Errorf("%w: %w", err, cause)
}

func (l locker) currentSession(ctx context.Context) (*Session, error) {
	if l.session != nil {
		return l.session, nil
	}
	return l.client.defaultSession(ctx)
}

// check returns an error if the request can be refused without asking the cluster.
func (r request) check(ctx context.Context) error {
	for _, name := range r.names {
		if err := keys.CheckName(name); err != nil {
			return err
		}
		switch token := tokenFrom(ctx, name); {
		case r.mode == keys.Permit:
		case kv.IsUpdating(ctx, name):
			return fmt.Errorf("lock %q: %w: Update is running on this lock: use its Tx instead", name, ErrReentrant)
		case token != 0:
			return fmt.Errorf("lock %q: %w, token %v: it would wait for itself; use the handle, as in l.KV().Update",
				name, ErrReentrant, token)
		}
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%v: %w", r, err)
	}
	return nil
}
