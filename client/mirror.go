package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// mirror follows all queues under a prefix and reports their changes.
type mirror struct {
	client   *Client
	prefix   string
	queues   map[string][]Claim // sorted
	revision int64              // up to which the queues are known
	gap      bool               // events were compacted, so it is unknown when missing claims ended

	mu      sync.Mutex    // for writes to queues, and for reads by other goroutines
	changed chan struct{} // receives a value after changes; buffered; nil if nothing reads it
}

// errLeft means that the caller has left the loop over the events.
var errLeft = errors.New("left")

// follow follows the queues until ctx ends, the loop is left, or the cluster refuses.
func (m *mirror) follow(ctx context.Context, tell func(Event) bool) error {
	if err := m.read(ctx, nil); err != nil {
		return err
	}
	for {
		err := m.watchOnce(ctx, tell)
		if errors.Is(err, rpctypes.ErrCompacted) {
			err = m.read(ctx, tell)
		} else if err.Error() == rpctypes.ErrGRPCPermissionDenied.Error() {
			// Some watch on the stream was refused. A read shows whether it was this one.
			_, err = m.client.eachLock(ctx, m.prefix, func(LockInfo, error) bool { return false })
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errLeft), errors.Is(err, rpctypes.ErrPermissionDenied):
			return err
		}
		outcome.Pause(ctx, watchPause)
	}
}

// watchOnce follows the queues until the watch ends.
func (m *mirror) watchOnce(ctx context.Context, tell func(Event) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watch := m.client.etcd.Watch(m.client.members.Stream(ctx), m.client.space.Locks(m.prefix),
		clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(m.revision+1))
	for batch := range watch {
		if err := batch.Err(); err != nil {
			m.client.members.Failover(m.client.members.Generation())
			return err
		}
		for _, e := range batch.Events {
			if err := m.apply(ctx, e, tell); err != nil {
				return err
			}
			// Do not use the batch's revision: a watch that catches up sends its events
			// in parts, each with the revision of the whole.
			m.revision = e.Kv.ModRevision
		}
	}
	return outcome.ErrWatchClosed
}

// apply applies the change of one key, and reports what it means.
func (m *mirror) apply(ctx context.Context, e *clientv3.Event, tell func(Event) bool) error {
	lock, ok := m.client.space.LockOf(string(e.Kv.Key))
	if !ok || !strings.HasPrefix(lock, m.prefix) { // the claims of lock "a" begin with "a/", too
		return nil
	}
	before := m.queues[lock]
	after := slices.DeleteFunc(slices.Clone(before), func(c Claim) bool { return c.Key == string(e.Kv.Key) })
	if e.Type == clientv3.EventTypePut {
		after = append(after, claims.Read(lock, e.Kv))
		queue.Sort(after)
	}
	return m.change(ctx, lock, before, after, e.Kv.ModRevision, tell)
}

// change replaces a queue, and reports the differences if tell is not nil.
func (m *mirror) change(ctx context.Context, lock string, before, after []Claim, revision int64, tell func(Event) bool) error {
	m.replace(func() {
		m.queues[lock] = after
		if len(after) == 0 {
			delete(m.queues, lock)
		}
	})
	if tell == nil {
		return nil
	}
	held, waited := queue.Split(before)
	holds, waits := queue.Split(after)
	var events []Event
	note := func(kind EventKind, c Claim) {
		events = append(events, Event{Kind: kind, Claim: c, Revision: revision})
	}
	for _, c := range missing(held, after) {
		note(m.endOf(ctx, c, revision, Released), c)
	}
	for _, c := range missing(waited, after) {
		note(m.endOf(ctx, c, revision, Withdrawn), c)
	}
	for _, c := range missing(holds, held) {
		note(Acquired, c)
	}
	for _, c := range missing(waits, before) {
		note(Waiting, c)
	}
	for _, e := range events {
		if !tell(e) {
			return errLeft
		}
	}
	return nil
}

func (m *mirror) replace(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// endOf returns how a claim has ended: Lost, Broken, or back if its owner released it. A
// session puts its seal in the transaction that deletes a claim, and the end of its lease
// deletes both:
//
//	the seal was put at that revision   the session deleted its own claim
//	there is no seal any more           the lease had ended: lost
//	the seal is older                   another client deleted the claim: broken
//
// Claims of other etcd clients, and of earlier releases, have no seal. They were broken
// if the fence was closed above them, and lost if the lease is gone.
func (m *mirror) endOf(ctx context.Context, c Claim, revision int64, back EventKind) EventKind {
	ctx, cancel := context.WithTimeout(ctx, m.client.config.DialTimeout)
	defer cancel()
	client := m.client
	if c.Kind == keys.KindReservation {
		return back
	}
	if c.Seal == "" {
		fence, err := client.etcd.Get(ctx, client.space.Fence(c.Lock), clientv3.WithRev(revision))
		if err == nil && keys.FenceValue(one(fence.Kvs).GetValue()) == keys.Closed(c.Token) {
			return Broken
		}
		state, err := outcome.Ask(ctx, client.members, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
			return client.etcd.TimeToLive(ctx, clientv3.LeaseID(c.Lease))
		})
		if c.Lease != 0 && err == nil && state.TTL < 0 {
			return Lost
		}
		return back
	}
	seal, err := outcome.Ask(ctx, client.members, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return client.etcd.Get(ctx, client.space.Seal(c.Seal, c.Lease), clientv3.WithPrefix(), clientv3.WithRev(revision))
	})
	if err != nil { // compacted: assume the most common end
		return back
	}
	for _, found := range seal.Kvs {
		if found.ModRevision == revision || m.gap {
			return back
		}
	}
	if len(seal.Kvs) == 0 {
		return Lost
	}
	return Broken
}

// read replaces all queues by their current state, and reports the differences.
func (m *mirror) read(ctx context.Context, tell func(Event) bool) error {
	now := map[string][]Claim{}
	revision, err := m.client.eachLock(ctx, m.prefix, func(info LockInfo, _ error) bool {
		now[info.Name] = append(info.Holders, info.Waiters...)
		return true
	})
	if err != nil {
		return err
	}
	m.revision = revision
	if tell == nil {
		m.replace(func() { m.queues = now })
		return nil
	}
	for lock := range m.queues {
		if _, still := now[lock]; !still {
			now[lock] = nil
		}
	}
	m.gap = true
	defer func() { m.gap = false }()
	for _, lock := range slices.Sorted(maps.Keys(now)) {
		if err := m.change(ctx, lock, m.queues[lock], now[lock], revision, tell); err != nil {
			return err
		}
	}
	return nil
}

// missing returns the claims that are not among others.
func missing(claims, others []Claim) []Claim {
	known := make(map[fencing.Token]bool, len(others))
	for _, c := range others {
		known[c.Token] = true
	}
	return slices.DeleteFunc(slices.Clone(claims), func(c Claim) bool { return known[c.Token] })
}
