package client

import (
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
	"github.com/fencelock/fencelock/fencing/kv/scan"
)

// LockInfo describes a lock at one revision. Its claims are for display: owners, labels and
// values of more than a kilobyte may be shortened, see [keys.ClaimValue.Abridged].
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

// Inspect returns who holds a lock, who waits for it, and its fence. A lock without
// claims is free, which is not an error. If the fence is not valid, Inspect returns an
// error and everything else.
func (c *Client) Inspect(ctx context.Context, name string) (LockInfo, error) {
	if err := keys.CheckName(name); err != nil {
		return LockInfo{}, err
	}
	all, fence, revision, err := c.readQueue(ctx, name, c.space.Queue(name), c.space.Fence(name))
	if err != nil {
		return LockInfo{}, fmt.Errorf("inspect %q: %w", name, err)
	}
	info := infoOf(name, all, revision)
	if err := info.setFence(fence); err != nil {
		return info, fmt.Errorf("inspect %q: %w", name, err)
	}
	return info, nil
}

// readQueue reads the claims below prefix, and one other key, at one revision. For a short
// queue that is one request.
func (c *Client) readQueue(ctx context.Context, name, prefix, key string) (all []Claim, other *mvccpb.KeyValue, revision int64, _ error) {
	r := scan.Scanner{Prefix: prefix}
	get := func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
		if r.Revision != 0 {
			return c.get(ctx, page)
		}
		resp, err := ask(ctx, c, "read claims", func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return c.etcd.Txn(ctx).Then(page, clientv3.OpGet(key)).Commit()
		})
		if err != nil {
			return nil, err
		}
		other = one(kvs(resp, 1))
		first := resp.Responses[0].GetResponseRange()
		first.Header = resp.Header
		return (*clientv3.GetResponse)(first), nil
	}
	for found, err := range r.Keys(ctx, get) {
		if err != nil {
			return nil, nil, 0, err
		}
		all = append(all, abridgedClaim(name, found))
	}
	return all, other, r.Revision, nil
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
	return c.LocksAfter(ctx, prefix, "")
}

// LocksAfter is like [Client.Locks], but begins behind the lock named after, which need not
// exist. It does not read the locks before that one, so a list can be read in parts.
func (c *Client) LocksAfter(ctx context.Context, prefix, after string) iter.Seq2[LockInfo, error] {
	return func(yield func(LockInfo, error) bool) {
		if err := keys.CheckPrefix(prefix); err != nil {
			yield(LockInfo{}, err)
			return
		}
		if _, err := c.eachLock(ctx, prefix, after, yield); err != nil {
			doing := "list locks"
			if prefix != "" {
				doing += fmt.Sprintf(" that begin with %q", prefix)
			}
			yield(LockInfo{}, fmt.Errorf("%s: %w", doing, err))
		}
	}
}

// eachLock yields the locks whose names begin with prefix, behind the lock after unless that
// is empty. It returns the revision at which it read them. The claims of a lock are next to
// each other.
func (c *Client) eachLock(ctx context.Context, prefix, after string, yield func(LockInfo, error) bool) (revision int64, _ error) {
	r := scan.Scanner{Prefix: c.space.Locks(prefix), Within: c.space.LockRanges(prefix)}
	if after != "" {
		from := clientv3.GetPrefixRangeEnd(c.space.Queue(after))
		switch {
		case strings.HasPrefix(from, r.Prefix):
			r.From = from
		case from > r.Prefix:
			return 0, nil
		}
	}
	var of []Claim // of the lock being read
	for found, err := range r.Keys(ctx, c.get) {
		if err != nil {
			return 0, err
		}
		lock, ok := c.space.LockOf(string(found.Key))
		if !ok {
			continue
		}
		if len(of) > 0 && of[0].Lock != lock {
			if !yield(infoOf(of[0].Lock, of, r.Revision), nil) {
				return r.Revision, nil
			}
			of = nil
		}
		of = append(of, abridgedClaim(lock, found))
	}
	if len(of) > 0 {
		yield(infoOf(of[0].Lock, of, r.Revision), nil)
	}
	return r.Revision, nil
}

// get reads one page of a scan.
func (c *Client) get(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
	resp, err := ask(ctx, c, "read claims", func(ctx context.Context) (clientv3.OpResponse, error) { return c.etcd.Do(ctx, page) })
	return resp.Get(), err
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

// abridgedClaim decodes a claim for those who only look at it.
func abridgedClaim(lock string, found *mvccpb.KeyValue) Claim {
	c := claims.Read(lock, found)
	c.ClaimValue = c.Abridged()
	return c
}

func infoOf(lock string, claims []Claim, revision int64) LockInfo {
	queue.Sort(claims)
	holders, waiters := queue.Split(claims)
	return LockInfo{Name: lock, Holders: holders, Waiters: waiters, Revision: revision}
}
