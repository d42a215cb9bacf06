package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// A waiter watches only the claim it waits for, and the one that may replace it, so a
// hand-over wakes one waiter, no matter how many there are. When the watch reports that this
// claim is gone, the waiter reads the queue, because there may be others ahead. No read is
// needed if the holder's session queued again in the same transaction: its new claim says
// that the old one held, so nobody else was ahead. That does not show that the waiter's own
// claim still exists, so it counts only after a short wait, where the read would limit the
// rate of hand-overs. If the wait takes longer, a second member watches, too, in case the
// first one hangs. The waiter also reads the queue without an event, at random intervals of
// pollEvery to twice that, in case its own claim is gone.
const (
	shortWait = 200 * time.Millisecond
	pollEvery = 10 * time.Second
)

// watchPause is the pause after a watch that failed at once.
const watchPause = 100 * time.Millisecond

// position is what is known of a claim's place in its queue.
type position struct {
	known    bool   // the queue has been read
	ahead    *Claim // the claim that this one waits for; if known and nil, it holds
	revision int64  // at which this was true
}

// wait returns when every claim holds. Claims that were put together have the same order
// in all their queues, so they cannot deadlock.
func (a *acquisition) wait(ctx context.Context) error {
	for i := range a.claims {
		if err := a.waitFor(ctx, &a.claims[i], a.at[i]); err != nil {
			return err
		}
	}
	return a.checkClaims(ctx) // the first may have ended during the wait for the last
}

// waitFor returns when one claim holds.
func (a *acquisition) waitFor(ctx context.Context, c *ownClaim, at position) (err error) {
	s := a.session
	for {
		if !at.known {
			if at, err = s.readPosition(ctx, c, nil, 0); err != nil {
				return err
			}
		}
		if at.ahead == nil { // the claim holds the lock
			return nil
		}
		if a.goal.try || at.ahead.Lease == 0 { // without a lease, it never ends by itself
			return &LockedError{Holder: *at.ahead, what: c.Kind.What(c.Lock)}
		}
		at, err = a.awaitEnd(ctx, c, at)
		if err != nil && (ctx.Err() != nil || errors.Is(err, ErrLost) || errors.Is(err, rpctypes.ErrPermissionDenied)) {
			return err
		}
		if err != nil {
			s.log.Debug("waiting for a lock: watch again", "lock", c.Lock, "error", err)
			outcome.Pause(ctx, watchPause)
		}
	}
}

// awaitEnd watches the claim ahead of c. It returns c's position when that claim is gone, or
// when the client has moved to another member, where a new watch must start. On error, the
// queue must be read again.
func (a *acquisition) awaitEnd(ctx context.Context, c *ownClaim, at position) (position, error) {
	s := a.session
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	key, opts := at.ahead.Key, []clientv3.OpOption{clientv3.WithFilterPut()}
	first, second := keys.ClaimIn(c.Prefix, at.ahead.Lease, 0), keys.ClaimIn(c.Prefix, at.ahead.Lease, 1)
	switch {
	case c.Kind == claims.Permit: // any holder may release its permit next
		key, opts = c.Prefix, append(opts, clientv3.WithPrefix())
	case key == first || key == second: // a session that queues again and again uses the two in turn
		key, opts = first, []clientv3.OpOption{clientv3.WithRange(second + "\x00")}
	}
	began, generation := time.Now(), s.client.members.Generation()
	ended, since, err := s.client.members.Watch(ctx, s.etcd, key, opts...)
	if err != nil {
		return position{}, err
	}
	late := s.client.members.StandbyWatch(ctx, s.etcd, key, opts...)
	every := pollEvery
	if len(a.claims) > 1 { // if one of them is gone, the others must not be in anybody's way
		every /= 3
	}
	stale := since > at.revision // the claim may have ended before the watch started
	for ; ; stale = true {
		if stale {
			now, err := s.readPosition(ctx, c, at.ahead, since)
			if err != nil || now.ahead == nil || now.ahead.Token != at.ahead.Token || generation != s.client.members.Generation() {
				return now, err
			}
		}
		select {
		case event, open := <-ended:
			if !open || event.Err() != nil {
				return position{}, errors.Join(outcome.ErrWatchClosed, event.Err())
			}
			since = event.Header.Revision
			if time.Since(began) < shortWait && handedOver(event, at.ahead) {
				return position{known: true, revision: since}, nil // with none ahead
			}
		case <-late:
			since = 0 // read with a quorum
		case <-time.After(every + rand.N(every)):
			since = 0
			if err := a.checkClaims(ctx); err != nil {
				return position{}, err
			}
		case <-ctx.Done():
			return position{}, ctx.Err()
		}
	}
}

// handedOver reports whether the event shows that a claim was released while it held: the
// next claim of its session says so, see [keys.ClaimValue]. If a claim was modified, it
// returns false, because the waiter's own claim may have been broken; see breakOnce.
func handedOver(event clientv3.WatchResponse, claim *Claim) bool {
	return !slices.ContainsFunc(event.Events, (*clientv3.Event).IsModify) && slices.ContainsFunc(event.Events, func(e *clientv3.Event) bool {
		return e.IsCreate() && keys.DecodeClaim(e.Kv.Value).Released == int64(claim.Token)
	})
}

// readPosition reads at one revision which claim c has to wait for. ahead is the claim that
// it has waited for so far; while that one exists, it reads only two keys. If c itself is
// gone, it returns an error.
//
// since is a revision that a watch has reported. A read at this revision or a later one
// shows everything that matters, so it reads the data of the member that serves the
// watch, without a quorum.
func (s *Session) readPosition(ctx context.Context, c *ownClaim, ahead *Claim, since int64) (position, error) {
	var opts []clientv3.OpOption
	if since >= int64(c.token) {
		opts = []clientv3.OpOption{clientv3.WithSerializable()}
	}
	self, limit := clientv3.OpGet(c.key, opts...), clientv3.OpGet(s.space.Limit(c.Lock), opts...)
	ifs, then, otherwise := []clientv3.Cmp{}, []clientv3.Op{self, c.Before(c.token, opts...)}, []clientv3.Op(nil)
	switch {
	case c.Kind == claims.Permit:
		then = append(then, limit)
	case ahead != nil:
		ifs = append(ifs, clientv3.Compare(clientv3.CreateRevision(ahead.Key), "=", int64(ahead.Token)))
		then, otherwise = then[:1], then
	}
	resp, err := outcome.Ask(ctx, s.client.members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.etcd.Txn(ctx).If(ifs...).Then(then...).Else(otherwise...).Commit()
	})
	switch {
	case err != nil:
		return position{}, err
	case resp.Header.Revision < since: // another member answered, and it is behind
		return s.readPosition(ctx, c, ahead, 0)
	case len(kvs(resp, 0)) == 0 || kvs(resp, 0)[0].CreateRevision != int64(c.token):
		s.keeper.RenewNow() // to find out whether the whole lease is gone
		return position{}, fmt.Errorf("%w: its claim left the queue while it waited: it was broken, or the session's lease ended", ErrLost)
	case len(resp.Responses) == 1:
		return position{known: true, ahead: ahead, revision: resp.Header.Revision}, nil
	case c.Kind == claims.Permit: // the limit may have been changed
		if now, err := keys.ParseLimit(one(kvs(resp, 2)).GetValue()); err == nil && now != c.Limit {
			c.Limit = now
			return s.readPosition(ctx, c, nil, 0)
		}
	}
	return position{known: true, ahead: c.Awaits(kvs(resp, 1)), revision: resp.Header.Revision}, nil
}

// checkClaims returns an error unless all of several claims exist at one revision. Claims
// that can no longer hold together must not keep others waiting.
func (a *acquisition) checkClaims(ctx context.Context) error {
	if len(a.claims) == 1 { // readPosition checks it
		return nil
	}
	var reads []clientv3.Op
	for _, c := range a.claims {
		reads = append(reads, clientv3.OpGet(c.key))
	}
	s, mine := a.session, a.claims
	resp, err := outcome.Ask(ctx, s.client.members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.etcd.Txn(ctx).Then(reads...).Commit()
	})
	for i := 0; err == nil && i < len(mine); i++ {
		if self := one(kvs(resp, i)); self == nil || self.CreateRevision != int64(mine[i].token) {
			err = fmt.Errorf("%w: its claim on %q left the queue while it waited for others", ErrLost, mine[i].Lock)
		}
	}
	return err
}
