package monitor

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/mvcc"

	"github.com/fencelock/fencelock/cluster/internal/leases"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/defrag"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/waitgraph"
)

// valuePage is the number of keys read at a time. A value can have 1.5 MiB, and a page
// costs no round trip.
const valuePage = 32

// searchTime bounds the search for deadlocks, which starts anew from each contended lock.
const searchTime = 2 * time.Second

// Count counts the member's own data, and leaves Ready and At unset. It bypasses etcd's access
// control, because the result contains no names.
func Count(ctx context.Context, n *node.Node, space keys.Space) (Stats, error) {
	t := tally{node: n, space: space, waits: waitgraph.New(), permits: map[string][]keys.Claim{}, limits: map[string]int{}}
	err := n.Attach(func() error {
		return n.Catch(func() error { return t.run(ctx) })
	})
	return t.stats, err
}

// tally computes the stats from a sequence of keys. The claims of one lock follow each other.
// Those of a semaphore may be separated from its limit by keys of other semaphores.
type tally struct {
	node  *node.Node
	space keys.Space
	stats Stats

	lock   string // the lock whose queue is being read
	claims []keys.Claim

	waits     *waitgraph.Graph
	contended []queue // the locks that have waiters

	permits map[string][]keys.Claim // by semaphore
	limits  map[string]int
}

// queue is a lock that has waiters.
type queue struct {
	name             string
	holders, waiters []keys.Claim
}

func (t *tally) run(ctx context.Context) error {
	t.stats.Revision = t.node.Server.KV().Rev()
	t.stats.Alarms = raisedAlarms(t.node)
	if err := t.eachValue(ctx, t.space.Locks(""), t.claim); err != nil {
		return err
	}
	t.endQueue()
	t.countContended(ctx)
	if err := t.eachValue(ctx, t.space.Semaphores(), t.permit); err != nil {
		return err
	}
	t.endSemaphores()
	if err := t.countFences(ctx); err != nil {
		return err
	}
	return t.countLeases(ctx)
}

// eachValue calls add for every key below prefix, in order.
func (t *tally) eachValue(ctx context.Context, prefix string, add func(*mvccpb.KeyValue)) error {
	from, to := []byte(prefix), []byte(clientv3.GetPrefixRangeEnd(prefix))
	for {
		page, err := t.node.Server.KV().Range(ctx, from, to, mvcc.RangeOptions{Rev: t.stats.Revision, Limit: valuePage})
		if err != nil {
			return fmt.Errorf("count %s: %w", prefix, err)
		}
		for _, kv := range page.KVs {
			add(kv)
		}
		if len(page.KVs) < valuePage {
			return nil
		}
		from = append(page.KVs[len(page.KVs)-1].Key, 0)
	}
}

func (t *tally) countFences(ctx context.Context) error {
	return t.node.EachKey(ctx, keys.PrefixRange(t.space.Fence("")), t.stats.Revision, func(kv *mvccpb.KeyValue) error {
		if t.space.Parse(string(kv.Key)).Type == keys.FenceKey {
			t.stats.Fences++
		}
		return nil
	})
}

// countLeases counts the sessions: all leases but that of a defragmentation, and those that keep the records of breaks.
func (t *tally) countLeases(ctx context.Context) error {
	list, err := t.node.Server.LeaseLeases(t.node.AsRoot(ctx), &pb.LeaseLeasesRequest{})
	if err != nil {
		return fmt.Errorf("count leases: %w", err)
	}
	for _, l := range list.Leases {
		if l.ID != defrag.LeaseID && !slices.ContainsFunc(leases.Keys(t.node.Server, l.ID), isBreakRecord) {
			t.stats.Leases++
		}
	}
	return nil
}

// isBreakRecord reports whether a key is the record of a break, in any namespace.
func isBreakRecord(key string) bool {
	for parsed := range keys.ParseAny(key) {
		if parsed.Type == keys.BreakKey {
			return true
		}
	}
	return false
}

func (t *tally) claim(kv *mvccpb.KeyValue) {
	name, ok := t.space.LockOf(string(kv.Key))
	if !ok {
		return
	}
	if name != t.lock {
		t.endQueue()
		t.lock = name
	}
	t.claims = append(t.claims, t.decode(t.lock, kv))
}

// decode returns what the stats need of a claim, which is little however large its value is.
func (t *tally) decode(lock string, kv *mvccpb.KeyValue) keys.Claim {
	whole := keys.DecodeClaim(kv.Value)
	t.stats.Oldest = earlier(t.stats.Oldest, whole.Since)
	value := keys.ClaimValue{Mode: whole.Mode, Since: whole.Since, Kind: whole.Kind, Reason: keys.Abridge(whole.Reason)}
	if whole.Value != nil {
		value.Value = []byte{} // a candidate
	}
	return keys.Claim{ClaimValue: value, Lock: lock, Token: fencing.Token(kv.CreateRevision), Lease: kv.Lease}
}

func (t *tally) endQueue() {
	keys.Sort(t.claims)
	holders, waiters := keys.Rule{}.Split(t.claims)
	if len(holders) > 0 {
		t.stats.Held++
	}
	t.stats.Waiters += len(waiters)
	t.waits.Add(t.lock, holders, waiters)
	if len(waiters) == 0 {
		t.claims = t.claims[:0]
		return
	}
	t.contended = append(t.contended, queue{t.lock, holders, waiters})
	t.claims = nil // the graph keeps the holders
}

// blocked reports whether a stale holder keeps the waiters of a queue from getting on.
func (t *tally) blocked(rule keys.Rule, holders []keys.Claim) bool {
	stale := func(i int) bool {
		left, ttl := leases.TimeToLive(t.node.Server, holders[i].Lease)
		return holders[i].Lease == 0 || holders[i].Overdue(left, ttl) > 0
	}
	return len(holders) > 0 && stale(rule.Blocker(len(holders), stale))
}

// countContended counts the locks that are stuck, and finds the oldest waiter. It needs the whole graph, and
// finds deadlocks as far as it gets in searchTime.
func (t *tally) countContended(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	for _, q := range t.contended {
		if t.blocked(keys.Rule{}, q.holders) || t.waits.Deadlock(ctx, q.holders) != nil {
			t.stats.Stuck++
		}
		if keys.PurposeOf(q.holders) == "" {
			t.recordWaiters(q.waiters)
		}
	}
}

func (t *tally) recordWaiters(waiters []keys.Claim) {
	for _, w := range waiters {
		t.stats.Waiting = earlier(t.stats.Waiting, w.Since)
	}
}

func (t *tally) permit(kv *mvccpb.KeyValue) {
	name, limit, ok := t.space.SemaphoreOf(string(kv.Key))
	switch {
	case !ok:
	case limit:
		t.limits[name], _ = keys.ParseLimit(kv.Value) // an invalid limit admits nobody
	default:
		t.permits[name] = append(t.permits[name], t.decode(name, kv))
	}
}

func (t *tally) endSemaphores() {
	for name, claims := range t.permits {
		keys.Sort(claims)
		rule := keys.Rule{Semaphore: true, Limit: t.limits[name]}
		holders, waiters := rule.Split(claims)
		t.stats.Permits += len(holders)
		t.stats.Waiters += len(waiters)
		t.recordWaiters(waiters)
		if len(waiters) > 0 && t.blocked(rule, holders) {
			t.stats.Stuck++
		}
	}
}

// earlier returns the earlier of two times. A zero time is unknown, like that of another etcd client's claim.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
