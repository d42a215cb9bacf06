package kvstore

import (
	"context"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// write is a change to the records of one lock.
type write struct {
	op                string         // describes the write in errors
	wantFenceRevision int64          // the revision that the fence must have, or AnyRevision
	ifRecords         []clientv3.Cmp // further conditions, for an owned handle
	ops               []clientv3.Op
}

// write applies writes[i] under the lock of s[i], all in one transaction. The response has the results of the
// operations in the same order, so a caller with a single write finds its results from index 0 on.
func (s Handles) write(ctx context.Context, writes ...write) (resp sessiontxn.Result, err error) {
	first := s[0]
	if first.shared {
		return sessiontxn.Result{}, fmt.Errorf(
			"%s behind %q: %w: a shared holder has no token, and can only read: take the lock exclusively",
			writes[0].op, first.seq.Lock, fencing.ErrMissing)
	}
	if err := s.checkHeld(ctx, writes[0].op); err != nil {
		s.reportRefusal(ctx, err)
		return sessiontxn.Result{}, err
	}

	if first.delegate != nil {
		resp, err = s.writeDelegated(ctx, writes)
	} else {
		resp, err = s.writeOwned(ctx, s.requestFor(writes...))
	}

	// A success resets the holder's silence timer. A refusal is reported to the observer, and stored by a separate write.
	s.reportRefusal(ctx, err)
	s.recordWrite(ctx, err)
	return resp, err
}

// requestFor returns the transaction for one write of each handle. Every lock adds this to it:
//
//	If    CreateRevision(claim) = token, and no claim is ahead
//	Then  the write's operations, Put fence = token
//	Else  Get fence, Get claim, Get the head of the queue
//
// This is the logical form. The check that no claim is ahead is dropped after the handle's first success, and a session
// adds the compare and the put of its seal. If a Mergeable write is alone in its batch, the session first tries it
// without this Else.
func (s Handles) requestFor(writes ...write) sessiontxn.Request {
	req := s.request(writes[0].op)
	for i, h := range s {
		w := writes[i]
		putFence := clientv3.OpPut(h.fenceKey(), string(keys.FenceValueOf(h.seq.Token)))

		req.If = slices.Concat(req.If, h.ifHolder(w.wantFenceRevision), w.ifRecords)
		req.Then = slices.Concat(req.Then, w.ops, []clientv3.Op{putFence})
		req.Else = append(req.Else, h.refusalReads()...)
	}

	req.Mergeable = len(s) == 1 && writes[0].wantFenceRevision == AnyRevision && len(writes[0].ifRecords) == 0
	req.MayConflict = !req.Mergeable
	return req
}

// writeOwned commits a request through the session of the handles' locks, within the request timeout.
func (s Handles) writeOwned(ctx context.Context, req sessiontxn.Request) (sessiontxn.Result, error) {
	limited, cancel := s[0].core.Conn.WithTimeout(ctx)
	defer cancel()

	resp, err := commit(limited, s[0].lockState.Session, req)
	if err != nil {
		return sessiontxn.Result{}, err
	}
	return s.interpret(ctx, req, resp)
}

// interpret returns the response to a fenced write if it was applied, and otherwise the reason why it was not.
func (s Handles) interpret(ctx context.Context, req sessiontxn.Request, resp sessiontxn.Result) (_ sessiontxn.Result, err error) {
	if resp.Applied {
		for _, h := range s {
			h.noteHeld(resp.Revision, resp.Revision)
		}
		return resp, nil
	}

	// The session knows that the compares failed, but the response that would show why was lost. Read the state again.
	if resp.Responses == nil {
		if resp, err = sendRead(ctx, s[0].core, sessiontxn.Request{Op: req.Op, Locks: req.Locks, Then: req.Else}); err != nil {
			return sessiontxn.Result{}, err
		}
	}
	return sessiontxn.Result{}, s.refusal(ctx, req.Op, resp)
}

// recordWrite records the result of a write. A success counts as progress, so a holder that keeps writing does not
// appear to hang. A refused token is stored beside the fence, where operators can see it.
func (s Handles) recordWrite(ctx context.Context, err error) {
	if err == nil {
		fencing.Progress(ctx) // for the locks that ctx names, which need not include ours
		for _, h := range s {
			fencing.ReportProgress(h.seq)
		}
	} else if isRefusal(err) {
		s.refusedHandle(err).recordRefusal(ctx)
	}
}
