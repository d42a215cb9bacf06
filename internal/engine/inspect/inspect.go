// Package inspect reads who holds and who waits for locks and semaphores. It needs no session, and changes nothing.
package inspect

import (
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/scan"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Queue describes a lock or semaphore at one revision.
type Queue struct {
	keys.Queue
	Revision int64 // the store's revision when the queue was read

	// Fence is the highest token that the store's fence for this lock has admitted, or 0 if there is none
	// yet. It is set by [Lock], but not by [Locks].
	Fence fencing.Token
	// FenceClosed means that the fence refuses the token in Fence, too: after a break, a
	// restore, or an Update that did not need the lock.
	FenceClosed bool

	// LastRun is the job's last run, or nil if the lock does not belong to a job. It is set by [Lock], but not by [Locks].
	LastRun *keys.Run
	// InvalidRun means that LastRun is nil because its record holds something other than a run.
	InvalidRun bool
}

// Lock returns who holds a lock, who waits for it, and its fence. A lock without claims is free, which is not
// an error. If the fence is invalid, Lock returns an error along with the rest of the information.
func Lock(ctx context.Context, c *core.Core, name string) (Queue, error) {
	if err := fencing.CheckName(name); err != nil {
		return Queue{}, err
	}

	q, others, revision, err := readQueue(ctx, c, c.Space.Queue(name), c.Space.Fence(name), c.Space.Record(name, keys.RunKey))
	if err != nil {
		return Queue{}, fmt.Errorf("inspect %q: %w", name, conn.ExplainDenial(err, name))
	}

	info := Queue{Queue: q, Revision: revision}
	info.Name = name // readQueue leaves it empty if the lock is free
	info.setLastRun(others[1])
	if err := info.setFence(others[0]); err != nil {
		return info, fmt.Errorf("inspect %q: %w", name, err)
	}
	return info, nil
}

// readQueue reads the queue below prefix, and some other keys, at one revision. For a short
// queue that is one request. It returns the zero Queue if there are no claims.
func readQueue(ctx context.Context, c *core.Core, prefix string, also ...string,
) (q keys.Queue, others []*mvccpb.KeyValue, revision int64, _ error) {
	r := scan.Scanner{Prefix: prefix}
	get := func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
		if r.Revision != 0 {
			return pages(c)(ctx, page)
		}

		reads := []clientv3.Op{page}
		for _, key := range also {
			reads = append(reads, clientv3.OpGet(key))
		}
		resp, err := core.Call(ctx, c, "read claims", func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return c.Conn.Etcd.Txn(ctx).Then(reads...).Commit()
		})
		if err != nil {
			return nil, err
		}

		others = nil
		for i := range also {
			others = append(others, queue.First(resp, 1+i))
		}
		claims := resp.Responses[0].GetResponseRange()
		claims.Header = resp.Header
		return (*clientv3.GetResponse)(claims), nil
	}

	stored := func(yield func(*mvccpb.KeyValue, error) bool) {
		for found, err := range r.Keys(ctx, get) {
			if !yield(found, err) || err != nil {
				return
			}
		}
		for _, found := range others { // a semaphore's limit is among them
			if found != nil && !yield(found, nil) {
				return
			}
		}
	}

	for only, err := range keys.Queues(c.Space, stored) {
		if err != nil {
			return keys.Queue{}, nil, 0, err
		}
		q = only
	}
	return q, others, r.Revision, nil
}

// setLastRun sets LastRun from its record. An invalid record only sets InvalidRun; recipe.Once reports the error.
func (info *Queue) setLastRun(found *mvccpb.KeyValue) {
	run, err := keys.ParseRun(found.GetValue())
	if err != nil {
		info.InvalidRun = found != nil
		return
	}

	var holder fencing.Token
	if len(info.Holders) > 0 {
		holder = info.Holders[0].Token
	}
	info.LastRun = new(run.SeenWith(holder))
}

func (info *Queue) setFence(found *mvccpb.KeyValue) error {
	if found == nil {
		return nil
	}
	fence, err := keys.ParseFence(string(found.Value))
	if err != nil {
		return err
	}
	info.Fence, info.FenceClosed = fence.Token(), fence.IsClosed()
	return nil
}

// Locks yields the locks that have claims and whose names begin with prefix, in the order
// of their keys, all at one revision. If it fails, it yields an error and stops.
func Locks(ctx context.Context, c *core.Core, prefix string) iter.Seq2[Queue, error] {
	return LocksAfter(ctx, c, prefix, "")
}

// LocksAfter is like [Locks], but starts after the given name, which need not
// exist. It does not read the locks before that one, so a list can be read in parts.
func LocksAfter(ctx context.Context, c *core.Core, prefix, after string) iter.Seq2[Queue, error] {
	return func(yield func(Queue, error) bool) {
		if err := fencing.CheckPrefix(prefix); err != nil {
			yield(Queue{}, err)
			return
		}

		r := scan.Scanner{Prefix: c.Space.Locks(prefix), Within: c.Space.LockRanges(prefix)}
		if after != "" {
			r.From = clientv3.GetPrefixRangeEnd(c.Space.Queue(after))
		}
		if r.From > r.Prefix && !strings.HasPrefix(r.From, r.Prefix) { // after sorts past all locks with this prefix
			return
		}

		for q, err := range keys.Queues(c.Space, r.Keys(ctx, pages(c))) {
			if err != nil {
				op := "list locks"
				if prefix != "" {
					op += fmt.Sprintf(" that begin with %q", prefix)
				}
				yield(Queue{}, fmt.Errorf("%s: %w", op, conn.ExplainDenial(err, prefix)))
				return
			}
			if !yield(Queue{Queue: q, Revision: r.Revision}, nil) {
				return
			}
		}
	}
}

// OldestToken returns the lowest token that a lock in this namespace has or can still get: that of the oldest
// holder or waiter, or the next token if there is none. No fence will see a lower token again, except from
// holders that have lost their locks. OldestToken reads all locks.
func OldestToken(ctx context.Context, c *core.Core) (fencing.Token, error) {
	oldest := fencing.Token(math.MaxInt64)
	r := scan.Scanner{Prefix: c.Space.Locks("")}
	for q, err := range keys.Queues(c.Space, r.Keys(ctx, pages(c))) {
		if err != nil {
			return 0, fmt.Errorf("find the oldest token: %w", conn.ExplainDenial(err, ""))
		}
		oldest = min(oldest, q.Holders[0].Token)
	}
	return min(oldest, fencing.Token(r.Revision+1)), nil
}

// pages returns the function that reads the pages of a scan.
func pages(c *core.Core) scan.Getter {
	return func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
		return core.WhileOpen(ctx, c, func(ctx context.Context) (*clientv3.GetResponse, error) { return c.Conn.Get(ctx, page) })
	}
}

// CheckRead returns nil if the user may read all locks and semaphores whose names begin with
// prefix. Otherwise it returns the cluster's refusal, or ErrUnavailable. It reads nothing, takes
// constant time, and needs no quorum.
func CheckRead(ctx context.Context, c *core.Core, prefix string) error {
	if err := fencing.CheckPrefix(prefix); err != nil {
		return err
	}
	ranges := slices.Concat(c.Space.LockRanges(prefix), c.Space.SemaphoreRanges(prefix))
	return c.WhileOpen(ctx, func(ctx context.Context) error { return c.Conn.CheckRead(ctx, ranges...) })
}
