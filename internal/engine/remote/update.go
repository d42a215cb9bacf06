package remote

// This file sends the commit of an update as a numbered request; see rule 7.

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/engine/queue"
)

// appliedMark and the commit's digest take the place of a claim's key in the slot of a commit that was applied.
const appliedMark = "applied "

const opCommit = "commit the update"

// ErrForgotten means that no attempt at a commit can be applied any more, but that one may have been.
var ErrForgotten = errors.New("the outcome of the commit is not on record")

// CommitUpdate commits an update as a request of an open session, so it is safe to retry with the same number. Its errors
// are those of [kvstore.RemoteUpdate.Commit], and [ErrForgotten].
func CommitUpdate(ctx context.Context, c *core.Core, named SessionRef, number int64, u *kvstore.RemoteUpdate) error {
	session, err := parseSession(c, named)
	if err != nil {
		return err
	}

	r := &request{Request: Request{Number: number}, core: c, session: session}
	mark := appliedMark + u.Digest()
	return u.Commit(ctx, func(txn *conn.Txn) (bool, error) {
		return core.WhileOpen(ctx, c, func(ctx context.Context) (bool, error) { return r.applyOnce(ctx, txn, mark) })
	})
}

// applyOnce sends a transaction, unless it is nil, and reports whether the request's number was used to apply one with this
// mark. Either answer is final, because the number is then used up.
func (r *request) applyOnce(ctx context.Context, txn *conn.Txn, mark string) (applied bool, _ error) {
	hasSlot := r.Number > dedupSlots // a guess, which is right if the caller counts from 1
	for {
		write := r.useNumber("", hasSlot)
		if txn != nil {
			write = r.useNumber(mark, hasSlot, txn.Then...)
			write.If = append(write.If, txn.If...)
		}

		resp, failure := r.core.Conn.Write(ctx, opCommit, write)
		if failure == nil && resp.Succeeded {
			// sim:reached remote: an update is committed; if txn != nil
			// sim:reached remote: an update's number is used up; if txn == nil
			return txn != nil, nil
		}

		// etcd refuses these before it compares anything, so an earlier attempt may still have decided the outcome.
		if failure != nil && !errors.Is(failure, rpctypes.ErrNoSpace) && !errors.Is(failure, rpctypes.ErrPermissionDenied) {
			return false, failure
		}

		slot, err := r.readSlot(ctx)
		switch {
		case errors.Is(err, errNoSession):
			return false, fmt.Errorf("%w: its session has ended, or belongs to another user", ErrForgotten)
		case err != nil && failure == nil:
			return false, fmt.Errorf("%s: %w: %v", opCommit, fencing.ErrUncertain, err)
		case slot == r.slotValue(mark), slot == r.slotValue(""):
			// sim:reached remote: a duplicate has committed the update; if slot == r.slotValue(mark)
			return slot == r.slotValue(mark), nil
		case strings.HasPrefix(slot, r.paddedNumber()):
			return false, fmt.Errorf("%s: %w: the number %d belongs to another request of this session: use a new one for each commit",
				opCommit, fencing.ErrMalformed, r.Number)
		case slot > r.paddedNumber():
			return false, fmt.Errorf("%w: a number that is higher than %d by a multiple of %d has been used",
				ErrForgotten, r.Number, dedupSlots)
		case failure != nil:
			return false, failure
		case hasSlot == (slot != ""): // the number was free, so the transaction's own compares have failed
			txn = nil
		}
		hasSlot = slot != ""
	}
}

// readSlot returns the value of the request's deduplication slot, which is empty if there is none.
func (r *request) readSlot(ctx context.Context) (string, error) {
	resp, err := r.core.Conn.Read(ctx, "read the request's slot", r.session.ifOpen(clientv3.OpGet(r.slotKey())))
	if err != nil {
		return "", err
	}
	if !resp.Succeeded {
		return "", errNoSession
	}
	return string(queue.First(resp, 0).GetValue()), nil
}
