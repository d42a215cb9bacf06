package client

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// LockInfo describes a lock at one revision.
type LockInfo struct {
	Name     string
	Holders  []Claim // one, or several if they share the lock; none if it is free
	Waiters  []Claim // in the order in which they will get the lock
	Revision int64   // of the store when this was read

	// Fence is the highest token that the store's fence for this lock has admitted, or 0
	// if there is none yet. Inspect sets it, Locks does not.
	Fence fencing.Token
	// FenceShared means that shared holders raised the fence last. FenceClosed means that
	// the fence refuses the token in Fence, too: after a break, a restore, or an Update
	// that did not need the lock.
	FenceShared, FenceClosed bool
}

// inspectPage is how many claims one request reads, about 2 MB. etcd counts the whole
// range for each page, so smaller pages would be slow with many locks.
const inspectPage = 5000

// Inspect returns who holds a lock, who waits for it, and its fence. A lock without
// claims is free, which is not an error. If the fence is not valid, Inspect returns an
// error and everything else.
func (c *Client) Inspect(ctx context.Context, name string) (LockInfo, error) {
	if err := keys.CheckName(name); err != nil {
		return LockInfo{}, err
	}
	queue, fence := clientv3.OpGet(c.space.Queue(name), clientv3.WithPrefix()), clientv3.OpGet(c.space.Fence(name))
	resp, err := ask(ctx, c, "read claims and fence", func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.etcd.Txn(ctx).Then(queue, fence).Commit()
	})
	if err != nil {
		return LockInfo{}, fmt.Errorf("inspect %q: %w", name, err)
	}
	info := infoOf(name, c.claimsIn(kvs(resp, 0)), resp.Header.Revision)
	if err := info.setFence(one(kvs(resp, 1))); err != nil {
		return info, fmt.Errorf("inspect %q: %w", name, err)
	}
	return info, nil
}

func (info *LockInfo) setFence(found *mvccpb.KeyValue) error {
	if found == nil {
		return nil
	}
	fence, err := keys.ParseFence(string(found.Value))
	if err != nil {
		return err
	}
	info.Fence, info.FenceShared, info.FenceClosed = fence.Token(), fence.IsShared(), fence.IsClosed()
	return nil
}

// TTLLeft returns how long a claim lasts if its session is no longer renewed, or 0 if its
// lease has ended. Each call costs one request, so use it only for claims that are shown.
// Calls can run in parallel. For a claim without a lease, which never ends by itself,
// TTLLeft returns an error.
func (c *Client) TTLLeft(ctx context.Context, of Claim) (time.Duration, error) {
	if of.Lease == 0 {
		return 0, fmt.Errorf("time left of %s: the key has no lease, so it will never end by itself: delete it if nobody owns it", of.Key)
	}
	left, err := ask(ctx, c, fmt.Sprintf("time left of lease %x", of.Lease), func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return c.etcd.TimeToLive(ctx, clientv3.LeaseID(of.Lease))
	})
	if err != nil {
		return 0, err
	}
	return time.Duration(max(left.TTL, 0)) * time.Second, nil
}

// Locks yields the locks that have claims and whose names begin with prefix, in the order
// of their keys, all at one revision. If it fails, it yields an error and stops.
func (c *Client) Locks(ctx context.Context, prefix string) iter.Seq2[LockInfo, error] {
	return func(yield func(LockInfo, error) bool) {
		if err := keys.CheckPrefix(prefix); err != nil {
			yield(LockInfo{}, err)
			return
		}
		if _, err := c.eachLock(ctx, prefix, yield); err != nil {
			doing := "list locks"
			if prefix != "" {
				doing += fmt.Sprintf(" that begin with %q", prefix)
			}
			yield(LockInfo{}, fmt.Errorf("%s: %w", doing, err))
		}
	}
}

// eachLock yields the locks whose names begin with prefix, and returns the revision at
// which it read them. It reads page by page. The claims of a lock are next to each other.
func (c *Client) eachLock(ctx context.Context, prefix string, yield func(LockInfo, error) bool) (revision int64, err error) {
	from := c.space.Locks(prefix)
	end := clientv3.GetPrefixRangeEnd(from)
	var of []Claim // of the lock being read
	for more := true; more; {
		page, err := c.readPage(ctx, from, end, revision)
		if err != nil {
			return 0, err
		}
		revision = cmp.Or(revision, page.Header.Revision)
		for _, claim := range c.claimsIn(page.Kvs) {
			if !strings.HasPrefix(claim.Lock, prefix) {
				continue // a claim on lock "a", whose key begins with "a/", too
			}
			if len(of) > 0 && of[0].Lock != claim.Lock {
				if !yield(infoOf(of[0].Lock, of, revision), nil) {
					return revision, nil
				}
				of = nil
			}
			of = append(of, claim)
		}
		if more = page.More; more {
			from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		}
	}
	if len(of) > 0 {
		yield(infoOf(of[0].Lock, of, revision), nil)
	}
	return revision, nil
}

// readPage reads keys at a revision, or the current ones if it is 0.
func (c *Client) readPage(ctx context.Context, from, end string, revision int64) (*clientv3.GetResponse, error) {
	return ask(ctx, c, "read claims", func(ctx context.Context) (*clientv3.GetResponse, error) {
		return c.etcd.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(inspectPage), clientv3.WithRev(revision))
	})
}

// ask sends a caller's request, which must be safe to repeat, with a time limit.
func ask[T any](ctx context.Context, c *Client, doing string, send func(context.Context) (T, error)) (answer T, err error) {
	err = c.during(ctx, func(ctx context.Context) error {
		ctx, cancel := outcome.WithTimeout(ctx, c.config.DialTimeout)
		defer cancel()
		if answer, err = outcome.Ask(ctx, c.members, send); err != nil {
			return outcome.ReadError(ctx, doing, err, c.etcd.Endpoints())
		}
		return nil
	})
	return answer, err
}

// claimsIn returns the claims among the keys that were read.
func (c *Client) claimsIn(found []*mvccpb.KeyValue) (all []Claim) {
	for _, kv := range found {
		if lock, ok := c.space.LockOf(string(kv.Key)); ok {
			all = append(all, claims.Read(lock, kv))
		}
	}
	return all
}

func infoOf(lock string, claims []Claim, revision int64) LockInfo {
	queue.Sort(claims)
	holders, waiters := queue.Split(claims)
	return LockInfo{Name: lock, Holders: holders, Waiters: waiters, Revision: revision}
}
