package client

import (
	"context"
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing/keys"
)

// View is a copy of the queues of many locks that follows the cluster. It costs the
// cluster one watch, no matter how often it is read.
type View struct{ mirror mirror }

// View returns a View of the locks whose names begin with prefix. It is empty until Follow
// runs.
func (c *Client) View(prefix string) *View {
	return &View{mirror{client: c, prefix: prefix, changed: make(chan struct{}, 1)}}
}

// Follow keeps the View up to date until ctx ends or the cluster refuses, and returns the
// reason. Only one call may run at a time.
func (v *View) Follow(ctx context.Context) error {
	if err := keys.CheckPrefix(v.mirror.prefix); err != nil {
		return err
	}
	ctx, cancel := until(ctx, v.mirror.client.ctx)
	defer cancel()
	err := v.mirror.start(ctx)
	if err == nil {
		err = v.mirror.follow(ctx, nil)
	}
	return fmt.Errorf("follow locks that begin with %q: %w", v.mirror.prefix, v.mirror.client.orClosed(err))
}

// Changed returns a channel that receives a value once the View is complete, and after
// each change. Changes that come before the value is received share it.
func (v *View) Changed() <-chan struct{} { return v.mirror.changed }

// Locks returns the locks that have claims, sorted by name. The caller must not change
// the claims' labels and values.
func (v *View) Locks() []LockInfo {
	var list []LockInfo
	v.mirror.mu.Lock()
	for name := range v.mirror.queues.Locks() {
		holders, waiters := queue.Split(v.mirror.queues.Claims(name))
		list = append(list, LockInfo{Name: name, Holders: holders, Waiters: waiters})
	}
	v.mirror.mu.Unlock()
	slices.SortFunc(list, func(a, b LockInfo) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// EndKind returns how a claim ended that was gone at this revision: Lost, Broken, or
// back if its owner released it.
func (c *Client) EndKind(ctx context.Context, claim Claim, revision int64, back EventKind) EventKind {
	end := []Event{{back, claim, revision}}
	c.explainEnds(ctx, end, nil, false)
	return end[0].Kind
}

// CheckRead returns nil if the user may read all locks whose names begin with prefix, and
// otherwise the cluster's refusal or ErrUnavailable. etcd checks that for a watch only when it
// begins. The request takes constant time and needs no quorum.
func (c *Client) CheckRead(ctx context.Context, prefix string) error {
	if err := keys.CheckPrefix(prefix); err != nil {
		return err
	}
	return c.checkRead(ctx, c.space.LockRanges(prefix)...)
}

// CheckReadSemaphores is like [Client.CheckRead], for the semaphores whose names begin with prefix.
func (c *Client) CheckReadSemaphores(ctx context.Context, prefix string) error {
	if err := keys.CheckPrefix(prefix); err != nil {
		return err
	}
	return c.checkRead(ctx, c.space.SemaphoreRanges(prefix)...)
}

func (c *Client) checkRead(ctx context.Context, ranges ...keys.Range) error {
	// etcd checks the rights for both branches, and carries out only the empty one.
	var reads []clientv3.Op
	for _, r := range ranges {
		reads = append(reads, clientv3.OpGet(r.From, clientv3.WithRange(r.To), clientv3.WithCountOnly(), clientv3.WithSerializable()))
	}
	_, err := ask(ctx, c, "read claims", func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.etcd.Txn(ctx).Else(reads...).Commit()
	})
	return err
}
