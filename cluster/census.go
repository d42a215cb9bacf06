package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/cluster/monitor"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/panics"
)

// censusPage is the number of keys read at a time. A value can have 1.5 MiB, and a page
// costs no round trip.
const censusPage = 32

// census counts unless etcd is stopping.
func (m *Member) census(ctx context.Context) (census monitor.Census, err error) {
	count := func() (err error) {
		census, err = m.count(ctx)
		return err
	}
	if !m.attached(func() { err = m.catch(count) }) {
		return monitor.Census{}, errStopping
	}
	return census, err
}

// catch calls f, which reads what users have stored. If f panics, catch logs that and returns
// it as an error: the same keys would end every member.
func (m *Member) catch(f func() error) error {
	err := panics.Catch(f)
	if p, ok := errors.AsType[*panics.Error](err); ok {
		m.log.Error("panic while reading the store", zap.Any("panic", p.Value), zap.ByteString("stack", p.Stack))
	}
	return err
}

// count counts the member's own data. It bypasses etcd's access control, because the
// result contains no names.
func (m *Member) count(ctx context.Context) (monitor.Census, error) {
	t := tally{space: m.space, waitingFor: map[string]int{}, limits: map[string]int{}}
	rev := m.etcd.Server.KV().Rev()
	for prefix, add := range map[string]func(*mvccpb.KeyValue){m.space.Locks(""): t.claim, m.space.Semaphores(): t.permit} {
		if err := m.each(ctx, prefix, rev, add); err != nil {
			return monitor.Census{}, err
		}
	}
	t.endQueue()
	t.endSemaphores()
	fences, err := m.countFences(ctx, rev)
	if err != nil {
		return monitor.Census{}, err
	}
	leases, err := m.countLeases(ctx)
	if err != nil {
		return monitor.Census{}, err
	}
	t.census.Fences, t.census.Leases = fences, leases
	t.census.Revision, t.census.Alarms, t.census.Ready = rev, m.raised(), m.isReady(ctx)
	return t.census, nil
}

// each calls add for every key below prefix, in order.
func (m *Member) each(ctx context.Context, prefix string, rev int64, add func(*mvccpb.KeyValue)) error {
	from, to := []byte(prefix), []byte(clientv3.GetPrefixRangeEnd(prefix))
	for {
		page, err := m.etcd.Server.KV().Range(ctx, from, to, mvcc.RangeOptions{Rev: rev, Limit: censusPage})
		if err != nil {
			return fmt.Errorf("count %s: %w", prefix, err)
		}
		for _, kv := range page.KVs {
			add(kv)
		}
		if len(page.KVs) < censusPage {
			return nil
		}
		from = append(page.KVs[len(page.KVs)-1].Key, 0)
	}
}

func (m *Member) countFences(ctx context.Context, rev int64) (n int, err error) {
	err = m.eachKey(ctx, keys.PrefixRange(m.space.Fence("")), rev, func(kv *mvccpb.KeyValue) error {
		if m.space.Parse(string(kv.Key)).Type == keys.FenceKey {
			n++
		}
		return nil
	})
	return n, err
}

func (m *Member) countLeases(ctx context.Context) (int, error) {
	list, err := m.etcd.Server.LeaseLeases(m.asRoot(ctx), &pb.LeaseLeasesRequest{})
	if err != nil {
		return 0, fmt.Errorf("count leases: %w", err)
	}
	n := 0
	for _, l := range list.Leases {
		if l.ID != DefragLease {
			n++
		}
	}
	return n, nil
}

// asRoot gives requests of the member to its own server all rights.
func (m *Member) asRoot(ctx context.Context) context.Context {
	return m.etcd.Server.AuthStore().WithRoot(ctx)
}

// tally computes a census from a sequence of keys. The claims of one lock follow each
// other. Those of a semaphore may be separated from its limit by keys of other
// semaphores.
type tally struct {
	space  keys.Space
	census monitor.Census

	lock   string // the lock whose queue is being read
	claims []queue.Claim

	waitingFor, limits map[string]int // by semaphore: number of claims, and limit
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
	value := keys.DecodeClaim(kv.Value)
	t.seen(value.Since)
	t.claims = append(t.claims, queue.Claim{ClaimValue: keys.ClaimValue{Mode: value.Mode}, Token: fencing.Token(kv.CreateRevision)})
}

func (t *tally) endQueue() {
	queue.Sort(t.claims)
	holders, waiters := queue.Split(t.claims)
	if len(holders) > 0 {
		t.census.Held++
	}
	t.census.Waiters += len(waiters)
	t.claims = t.claims[:0]
}

func (t *tally) permit(kv *mvccpb.KeyValue) {
	name, limit, ok := t.space.SemaphoreOf(string(kv.Key))
	switch {
	case !ok:
	case limit:
		t.limits[name], _ = keys.ParseLimit(kv.Value) // an invalid limit admits nobody
	default:
		t.seen(keys.DecodeClaim(kv.Value).Since)
		t.waitingFor[name]++
	}
}

func (t *tally) endSemaphores() {
	for name, claims := range t.waitingFor {
		held := min(claims, t.limits[name])
		t.census.Permits += held
		t.census.Waiters += claims - held
	}
}

// seen records a claim's age. Claims of other etcd clients have none.
func (t *tally) seen(since time.Time) {
	if !since.IsZero() && (t.census.Oldest.IsZero() || since.Before(t.census.Oldest)) {
		t.census.Oldest = since
	}
}
