package monitor

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/mvcc"

	"github.com/fencelock/fencelock/cluster/internal/leases"
	"github.com/fencelock/fencelock/cluster/internal/maintenance"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/waitgraph"
)

// valuePage is the number of keys read at a time. A value can have 1.5 MiB, and a page
// costs no round trip.
const valuePage = 32

// searchTime bounds the search for deadlocks, which restarts from each contended lock.
const searchTime = 2 * time.Second

// Count counts the member's own data, and leaves Ready and At unset. It bypasses etcd's access
// control, because the result contains no names but those of scheduled jobs.
func Count(ctx context.Context, n *node.Node, space keys.Space) (Stats, error) {
	t := tally{node: n, space: space, waits: waitgraph.New()}
	err := n.Attach(func() error {
		return n.Catch(func() error { return t.run(ctx) })
	})
	return t.stats, err
}

// tally computes the stats at one revision.
type tally struct {
	node  *node.Node
	space keys.Space
	stats Stats

	waits     *waitgraph.Graph
	contended []keys.Queue // the locks and semaphores that have waiters
}

func (t *tally) run(ctx context.Context) error {
	t.stats.Revision = t.node.Server.KV().Rev()
	t.stats.Alarms = raisedAlarms(t.node)

	for _, prefix := range []string{t.space.Locks(""), t.space.Semaphores()} {
		for q, err := range keys.Queues(t.space, t.read(ctx, prefix)) {
			if err != nil {
				return fmt.Errorf("count %s: %w", prefix, err)
			}
			t.countQueue(q)
		}
	}

	t.countContended(ctx)
	if err := t.countFences(ctx); err != nil {
		return err
	}
	if err := t.countJobs(ctx); err != nil {
		return err
	}
	return t.countLeases(ctx)
}

// read yields the keys below prefix, in order.
func (t *tally) read(ctx context.Context, prefix string) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		from, to := []byte(prefix), []byte(clientv3.GetPrefixRangeEnd(prefix))
		for {
			page, err := t.node.Server.KV().Range(ctx, from, to, mvcc.RangeOptions{Rev: t.stats.Revision, Limit: valuePage})
			if err != nil {
				yield(nil, err)
				return
			}
			for _, kv := range page.KVs {
				if !yield(kv, nil) {
					return
				}
			}

			if len(page.KVs) < valuePage {
				return
			}
			from = append(page.KVs[len(page.KVs)-1].Key, 0)
		}
	}
}

func (t *tally) countQueue(q keys.Queue) {
	for _, c := range slices.Concat(q.Holders, q.Waiters) {
		if keys.PurposeIn(c.Labels) == "" { // a leader and its standbys last as long as their processes
			t.stats.Oldest = earlier(t.stats.Oldest, c.Since)
		}
	}

	if q.Semaphore {
		t.stats.Permits += len(q.Holders)
	} else {
		t.stats.Held++
		t.waits.Add(q.Name, q.Holders, q.Waiters)
	}

	t.stats.Waiters += len(q.Waiters)
	if len(q.Waiters) > 0 {
		t.contended = append(t.contended, q)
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

// countJobs scans all record keys for job runs, and reads only the matching values. It ignores values that do not parse.
func (t *tally) countJobs(ctx context.Context) error {
	err := t.node.EachKey(ctx, t.space.RecordRanges("")[0], t.stats.Revision, func(key *mvccpb.KeyValue) error {
		name, ok := t.space.JobOf(string(key.Key))
		if !ok {
			return nil
		}

		found, err := t.node.Server.KV().Range(ctx, key.Key, nil, mvcc.RangeOptions{Rev: t.stats.Revision})
		if err != nil {
			return fmt.Errorf("read the last run of %q: %w", name, err)
		}
		for _, record := range found.KVs {
			if run, err := keys.ParseRun(record.Value); err == nil {
				t.stats.Jobs++
				t.stats.Stalest = append(t.stats.Stalest, Job{name, cmp.Or(run.LastSuccess, run.FirstStarted, run.Started), run.OverdueAt})
			}
		}

		if len(t.stats.Stalest) >= 2*maxJobs {
			t.keepStalest()
		}
		return nil
	})
	t.keepStalest()
	return err
}

// keepStalest keeps only the maxJobs jobs with the earliest OverdueAt.
func (t *tally) keepStalest() {
	slices.SortStableFunc(t.stats.Stalest, func(a, b Job) int { return a.OverdueAt.Compare(b.OverdueAt) })
	t.stats.Stalest = t.stats.Stalest[:min(len(t.stats.Stalest), maxJobs)]
}

// countLeases counts the sessions: all leases except the defragmentation lease and the leases of break records.
func (t *tally) countLeases(ctx context.Context) error {
	list, err := t.node.Server.LeaseLeases(t.node.AsRoot(ctx), &pb.LeaseLeasesRequest{})
	if err != nil {
		return fmt.Errorf("count leases: %w", err)
	}

	for _, l := range list.Leases {
		if l.ID != maintenance.DefragLease && !slices.ContainsFunc(leases.Keys(t.node.Server, l.ID), isBreakRecord) {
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

// blocked reports whether the waiters of a queue are blocked by a stale holder.
func (t *tally) blocked(rule keys.Rule, holders []keys.Claim) bool {
	stale := func(i int) bool {
		left, ttl := leases.TimeToLive(t.node.Server, holders[i].Lease)
		return holders[i].Lease == 0 || holders[i].RenewalLag(left, ttl) > 0
	}
	return len(holders) > 0 && stale(rule.Blocker(len(holders), stale))
}

// countContended counts the queues that are stuck, and finds the oldest waiter. The wait graph must be complete.
// The search for deadlocks stops after searchTime.
func (t *tally) countContended(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()

	for _, q := range t.contended {
		if t.blocked(q.Rule, q.Holders) || (!q.Semaphore && t.waits.Deadlock(ctx, q.Holders) != nil) {
			t.stats.Stuck++
		}
		if q.Semaphore || keys.PurposeOf(q.Holders) == "" {
			for _, w := range q.Waiters {
				t.stats.Waiting = earlier(t.stats.Waiting, w.Since)
			}
		}
	}
}

// earlier returns the earlier of two times. It ignores a zero time, which means unknown, as in a claim by another etcd client.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}
