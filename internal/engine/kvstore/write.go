package kvstore

import (
	"context"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// write is a change to the records of one lock.
type write struct {
	op        string         // describes the write in errors
	ifFence   int64          // the revision that the fence must have, or AnyRevision
	ifRecords []clientv3.Cmp // further conditions, for an owned handle
	ops       []clientv3.Op
}

// write applies one write for each handle, all in one transaction. The results begin with those of the first write.
func (s Set) write(ctx context.Context, writes ...write) (resp response, err error) {
	first := s[0]
	if first.shared {
		return response{}, fmt.Errorf("%s behind %q: %w: a shared holder has none, and can only read: take the lock exclusively",
			writes[0].op, first.seq.Lock, fencing.ErrMissing)
	}
	if err := s.checkHeld(ctx, writes[0].op); err != nil {
		s.reportRefusal(ctx, err)
		return response{}, err
	}

	if first.delegate != nil {
		resp, err = s.writeDelegated(ctx, writes)
	} else {
		resp, err = s.writeOwned(ctx, s.requestFor(writes...))
	}

	s.reportRefusal(ctx, err)
	s.recordWrite(ctx, err)
	return resp, err
}

// requestFor returns the transaction for one write of each handle. Every lock adds this to it:
//
//	If    CreateRevision(claim) = token, and no claim is ahead
//	Then  the write's operations, Put fence = token
//	Else  Get fence, Get claim, Get the head of the queue
func (s Set) requestFor(writes ...write) request {
	req := s.request(writes[0].op)
	for i, h := range s {
		w := writes[i]
		putFence := clientv3.OpPut(h.fenceKey(), string(keys.Claimed(h.seq.Token)))

		req.If = slices.Concat(req.If, h.ifHolder(w.ifFence), w.ifRecords)
		req.Then = slices.Concat(req.Then, w.ops, []clientv3.Op{putFence})
		req.Else = append(req.Else, h.getState()...)
	}

	req.Groupable = len(s) == 1 && writes[0].ifFence == AnyRevision && len(writes[0].ifRecords) == 0
	return req
}

// writeOwned commits a request through the session of the handles' locks, within the request timeout.
func (s Set) writeOwned(ctx context.Context, req request) (response, error) {
	limited, cancel := s[0].core.Conn.WithTimeout(ctx)
	defer cancel()

	resp, err := commit(limited, s[0].lockState.Session, req)
	if err != nil {
		return response{}, err
	}
	return s.interpret(ctx, req, resp)
}

// interpret returns the response to a fenced write if it was applied, and otherwise the reason why it was not.
func (s Set) interpret(ctx context.Context, req request, resp response) (_ response, err error) {
	if resp.Succeeded {
		for _, h := range s {
			h.admitted(resp.Revision, resp.Revision)
		}
		return resp, nil
	}

	// The session knows that the compares failed, but the response that would show why was lost. Read the state again.
	if resp.Results == nil {
		if resp, err = sendRead(ctx, s[0].core, request{Op: req.Op, Locks: req.Locks, Then: req.Else}); err != nil {
			return response{}, err
		}
	}
	return response{}, s.refusal(ctx, req.Op, resp)
}

// recordWrite records the result of a write. A success counts as progress, so a holder that keeps writing is not taken
// for hung. A refused token is stored beside the fence, where operators can see it.
func (s Set) recordWrite(ctx context.Context, err error) {
	if err == nil {
		fencing.Progress(ctx)
		for _, h := range s {
			fencing.ReportProgress(h.seq)
		}
	} else if isRefusal(err) {
		s.refusedHandle(err).recordRefusal(ctx)
	}
}
