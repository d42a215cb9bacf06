package remote

// This file finds, rewrites and deletes stored claims.

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// storedClaim is a claim as it was last read. The zero value means that the claim is gone.
type storedClaim struct {
	keys.Claim
	revision int64 // the key's mod revision, which changes with its lease and its value
}

func decodeClaim(lock string, kv *mvccpb.KeyValue) storedClaim {
	return storedClaim{keys.ClaimOf(lock, kv), kv.ModRevision}
}

// put returns an operation that rewrites the claim. If moving is true, the new value announces a move to another lease.
func (claim storedClaim) put(moving bool, lease clientv3.OpOption) clientv3.Op {
	claim.Moving = moving
	claim.User = "" // the member fills in the caller, who may differ from the user who put the claim
	return clientv3.OpPut(claim.Key, claim.Encode(), lease)
}

// checkIsHold refuses the claim of a process or of an open session, which its sequencer can neither renew nor release.
// The error is not ErrNotHeld, since the claim may well hold.
func (claim storedClaim) checkIsHold() error {
	if claim.Kind != keys.KindHold {
		return fmt.Errorf("%w: token %v of %q belongs to a session: its owner has to renew the session or release the lock, "+
			"and others can only break it", fencing.ErrMalformed, claim.Token, claim.Lock)
	}
	return nil
}

// claimIn returns the claim, of any kind, that a read has found. If the read also returned the claims ahead, claimIn
// reports whether the claim holds under the queue's rule. If token is not 0, the claim must have that token.
func claimIn(ctx context.Context, c *core.Core, q queue.Queue, resp *clientv3.TxnResponse, token fencing.Token) (storedClaim, bool, error) {
	found := queue.Found(resp.Responses[0])
	if len(found) == 0 || (token != 0 && found[0].CreateRevision != int64(token)) {
		if token != 0 {
			if broken := breaks.Find(ctx, c, queue.Entry{Queue: q, Token: token}); broken != nil {
				return storedClaim{}, false, fmt.Errorf("%w: %v: %w", fencing.ErrNotHeld, q, broken)
			}
		}
		return storedClaim{}, false, fmt.Errorf("%w: there is no such claim on %v: it was released or broken, or its time has run out",
			fencing.ErrNotHeld, q)
	}

	claim := decodeClaim(q.Lock, found[0])
	return claim, q.Predecessor(found[1:]) == nil, nil
}

// findHolder reads the claim with a token, and refuses it if it does not hold in the mode of q.
func findHolder(ctx context.Context, c *core.Core, q queue.Queue, token fencing.Token) (storedClaim, error) {
	resp, err := q.ReadTail(ctx, c.Conn, token)
	if err != nil {
		return storedClaim{}, err
	}

	claim, holds, err := claimIn(ctx, c, q, resp, token)
	switch {
	case err != nil:
		return storedClaim{}, err
	case q.Mode != keys.Permit && q.Mode != claim.Mode:
		return storedClaim{}, fmt.Errorf("%w: token %v of %q belongs to a claim in the mode %q",
			fencing.ErrNotHeld, token, q.Lock, claim.Mode)
	case !holds:
		return storedClaim{}, fmt.Errorf("%w: it still waits", fencing.ErrNotHeld)
	}
	return claim, nil
}

// rewriteClaim applies operations that change or delete a claim, unless the claim has changed since it was
// read. It returns the claim's resulting state, regardless of who changed it.
func rewriteClaim(ctx context.Context, c *core.Core, op string, claim storedClaim, ops ...clientv3.Op) (storedClaim, error) {
	unchanged := clientv3.Compare(clientv3.ModRevision(claim.Key), "=", claim.revision)
	resp, err := c.Conn.Write(ctx, op, conn.Txn{Then: []clientv3.Op{onlyIf(unchanged, ops...), clientv3.OpGet(claim.Key)}})
	if err != nil {
		return storedClaim{}, err
	}
	if now := queue.First(resp, 1); now.GetCreateRevision() == int64(claim.Token) {
		return decodeClaim(claim.Lock, now), nil
	}
	return storedClaim{}, nil
}

// findAndDelete deletes the claim that read finds. If token is not 0, the claim must have it.
func findAndDelete(ctx context.Context, c *core.Core, q queue.Queue, read clientv3.Op, token fencing.Token) error {
	resp, err := c.Conn.Read(ctx, "read its claim", conn.Txn{Then: []clientv3.Op{read}})
	if err != nil {
		return err
	}

	claim, _, err := claimIn(ctx, c, q, resp, token)
	if err != nil {
		return err
	}
	if err := claim.checkIsHold(); err != nil {
		return err
	}
	return deleteClaim(ctx, c, q, claim)
}

// deleteClaim deletes a claim, even if it has changed since it was read.
func deleteClaim(ctx context.Context, c *core.Core, q queue.Queue, claim storedClaim) (err error) {
	for claim.Token != 0 && err == nil {
		claim, err = deleteIfUnchanged(ctx, c, q, claim)
	}
	return err
}

// deleteIfUnchanged deletes a claim unless it has changed since it was read, and returns it as it is afterwards.
// A hold's session ends with its claim.
func deleteIfUnchanged(ctx context.Context, c *core.Core, q queue.Queue, claim storedClaim) (storedClaim, error) {
	const op = "delete its claim"
	isHold := claim.Kind == keys.KindHold
	sealLocation := claim.Seal
	if isHold {
		sealLocation = q.SealLocation()
	}

	seal := touchSeal(c.Space.Seal(sealLocation, claim.Lease)) // revokeFormer relies on a seal that was there before
	now, err := rewriteClaim(ctx, c, op, claim, clientv3.OpDelete(claim.Key), seal)
	if errors.Is(err, rpctypes.ErrNoSpace) { // a full store refuses puts, but not deletes
		now, err = rewriteClaim(ctx, c, op, claim, clientv3.OpDelete(claim.Key))
		if err != nil && !errors.Is(err, fencing.ErrUncertain) { // the first attempt may have been applied
			err = conn.RefusedDuplicate(op, err)
		}
	}

	if err == nil && now.Lease != claim.Lease && isHold {
		revokeFormer(ctx, c, q, claim)
	}
	return now, err
}

func onlyIf(condition clientv3.Cmp, ops ...clientv3.Op) clientv3.Op {
	return clientv3.OpTxn([]clientv3.Cmp{condition}, ops, nil)
}
