package sessiontxn

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func (c *Committer) sealKey(at string) string {
	return c.space.Seal(at, int64(c.lease)) + "/" + strconv.Itoa(c.sealNumber)
}

// putFirstSeal creates the first seal at the place that w names, unless a seal already exists.
func (c *Committer) putFirstSeal(w *Write) {
	if c.sealLocation.Load() == nil {
		c.seal = c.sealKey(w.sealLocation)
		if err := c.putSeal(); err != nil {
			w.fail(err)
			return
		}
		c.sealLocation.Store(&w.sealLocation)
	}
	mergedWrite{w}.complete(c.sealRevision, true, nil)
}

// putSeal creates a seal or changes the existing one, in a transaction of its own.
//
// The transaction that creates a seal must not carry any writes. It checks that the seal's mod revision is 0, which
// becomes true again if the seal is later deleted. A late duplicate would then succeed, and apply those writes twice.
func (c *Committer) putSeal() error {
	resp, err := c.send(nil)
	switch {
	case err != nil && c.endIfLeaseGone(err):
		return ErrSessionEnded
	case err != nil:
		return err
	case resp.Succeeded:
		c.setSealRevision(resp.Header.Revision)
	case c.sealChanged(resp) != nil:
		return ErrSessionEnded
	}
	return nil
}

// reconcile handles a seal that has changed, given a read of the seal and its marks. Usually an earlier attempt was
// applied and its answer was lost, and reconcile completes that attempt's writes. If the seal has an ID that this
// committer has not sent, another process is using the session, and reconcile ends the session and returns false.
func (c *Committer) reconcile(found []*mvccpb.KeyValue) bool {
	applied, mine := c.sent[txnIDIn(found[0])]
	if !mine {
		c.onEnd(ErrSessionCloned)
		return false
	}

	c.setSealRevision(found[0].ModRevision)
	// sim:reached committer: the seal shows a lost outcome
	c.resolve(applied, found[1:])
	return true
}

// resolve completes the writes of a transaction that was applied at the seal's revision, but whose response
// was lost. Writes that left a mark took their Else branch.
func (c *Committer) resolve(applied []mergedWrite, marks []*mvccpb.KeyValue) {
	not := map[string]bool{}
	for _, mark := range marks {
		not[string(mark.Key)] = mark.ModRevision == c.sealRevision
	}
	for i, mw := range applied {
		// sim:reached committer: a mark shows an Else branch; if not[c.mark(i)]
		mw.complete(c.sealRevision, !not[c.mark(i)], nil)
	}
}

// readHistory reads etcd's old revisions of the seal to find out which transaction, if any, was applied on top of the
// seal's last known revision. Only the first change matters: once the seal has changed or been deleted, no other
// transaction that was sent with that revision can be applied.
func (c *Committer) readHistory() error {
	first, err := c.conn.FirstChange(context.Background(), c.seal, c.sealRevision)
	if err != nil {
		return ErrUnknown
	}

	if len(first) > 0 && string(first[0].Key) == c.seal {
		if applied, mine := c.sent[txnIDIn(first[0])]; mine {
			c.sealRevision = first[0].ModRevision
			// sim:reached committer: the history shows a lost outcome
			c.resolve(applied, first[1:])
		}
	}
	clear(c.sent)
	return nil
}

// SealState is what has become of the seal of a session that has ended.
type SealState int

// These are the results of [Committer.ReadSeal].
const (
	SealOwn    SealState = iota // it was last written by this process, or the session has none
	SealCloned                  // another process has used the session for a write, as happens when a machine is cloned
	SealGone                    // it was deleted, usually with the lease, so no write that was sent can be applied any more
)

// ReadSeal waits until all submitted writes are decided, and then reads the seal.
func (c *Committer) ReadSeal(ctx context.Context) (SealState, error) {
	c.Flush() // from here on, the writer's fields do not change
	if c.sealRevision == 0 {
		return SealOwn, nil
	}

	seal := c.seal
	resp, err := conn.Hedge(ctx, c.conn, conn.Policy{}, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return c.conn.Etcd.Get(ctx, seal)
	})
	switch {
	case err != nil:
		return SealOwn, err
	case c.sealDeleted(resp.Kvs):
		return SealGone, nil
	}

	if _, mine := c.sent[txnIDIn(resp.Kvs[0])]; !mine && resp.Kvs[0].ModRevision != c.sealRevision {
		return SealCloned, nil
	}
	return SealOwn, nil
}

// advanceSeal changes the seal, so that nothing sent earlier can still be applied. If the store refuses puts,
// it deletes the seal instead. If the cluster refuses that too, for example because the user has lost a
// permission, it ends the session after a few tries; the end of the lease then removes whatever a late
// duplicate may still put.
func (c *Committer) advanceSeal() error {
	for try := 1; ; try++ {
		resp, err := c.send(nil)
		if err == nil && resp.Succeeded {
			c.setSealRevision(resp.Header.Revision)
			return nil
		}
		if errors.Is(err, rpctypes.ErrNoSpace) {
			deleteSeal := c.ifSealUnchanged(nil, clientv3.OpDelete(c.seal, clientv3.WithPrefix()))
			resp, err = c.conn.Send(c.ctx, conn.Policy{}, deleteSeal)
		}

		switch {
		case err == nil:
			return c.sealChanged(resp)
		case c.endIfLeaseGone(err):
			return ErrUnknown
		case try == maxRefusals:
			c.onEnd(fmt.Errorf("the cluster refuses all writes of this session: %w", err))
			return ErrUnknown
		}
		wait.Sleep(c.ctx, retryDelay)
	}
}

// sealChanged handles the response to a transaction that has deleted the seal, or has found it changed or gone. It
// completes the writes that turn out to have been applied, and chooses a new key for a seal that is gone. It returns
// ErrUnknown if the session is over.
func (c *Committer) sealChanged(resp *clientv3.TxnResponse) error {
	switch {
	case resp.Succeeded, c.sealDeleted(rangeOf(resp)): // deleted just now, by a duplicate, by hand, or with the lease
		if !resp.Succeeded {
			renew := func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
				return c.conn.Etcd.KeepAliveOnce(ctx, c.lease)
			}
			_, err := conn.Hedge(c.ctx, c.conn, conn.Policy{}, renew)
			if c.endIfLeaseGone(err) {
				return ErrUnknown
			}
			if c.readHistory() != nil {
				c.onEnd(ErrSealLost)
				return ErrUnknown
			}
		}

		// sim:reached committer: a deleted seal is replaced
		c.sealNumber++
		c.seal = c.sealKey(*c.sealLocation.Load())
		c.setSealRevision(0)
	case !c.reconcile(rangeOf(resp)):
		return ErrUnknown
	}
	return nil
}

// sealUnchanged reports whether the seal still has its last known revision, given a read of it.
func (c *Committer) sealUnchanged(found []*mvccpb.KeyValue) bool {
	return len(found) > 0 && string(found[0].Key) == c.seal && found[0].ModRevision == c.sealRevision
}

// sealDeleted reports whether the seal has been deleted, given a read of it, which may find only the marks that it has
// left behind. If the seal was created after its last known revision, then it was deleted, and a late duplicate of the
// request that first created it has brought it back.
func (c *Committer) sealDeleted(found []*mvccpb.KeyValue) bool {
	if len(found) == 0 || string(found[0].Key) != c.seal {
		return true
	}
	return c.sealRevision > 0 && found[0].CreateRevision > c.sealRevision
}

// txnIDIn returns the ID of the transaction that put a seal. A member may have added the user to the seal's value.
func txnIDIn(seal *mvccpb.KeyValue) string {
	return keys.ParseSeal(string(seal.Key), seal.Value, seal.Lease).TxnID
}

// rangeOf returns the seal and its marks, as read in the Else branch of a transaction.
func rangeOf(resp *clientv3.TxnResponse) []*mvccpb.KeyValue {
	if len(resp.Responses) == 0 {
		return nil
	}
	return resp.Responses[0].GetResponseRange().GetKvs()
}
