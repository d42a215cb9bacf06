package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
)

// Handles lists the handles that take part in one transaction, one for each lock. Either all of them are owned and
// belong to one session, or all are delegated. The transaction succeeds only if every claim holds its lock. For an
// operation on a single handle, such as [KV.Put], the list has one element.
type Handles []*KV

// String lists the sequencers, for messages.
func (s Handles) String() string {
	sequencers := make([]string, len(s))
	for i, h := range s {
		sequencers[i] = h.seq.String()
	}
	return strings.Join(sequencers, " and ")
}

// ifHolder returns compares that succeed only while the handle's claim holds the lock. Unless wantFenceRevision is
// AnyRevision, the fence must also have that revision.
//
// A waiter's claim exists too, so at first the compares also require that no claim is ahead. Once an operation has
// succeeded, they no longer need to, because new claims can only join the end of the queue.
func (h *KV) ifHolder(wantFenceRevision int64) []clientv3.Cmp {
	h.mu.Lock()
	defer h.mu.Unlock()

	token := int64(h.seq.Token)
	compares := []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(h.claim), "=", token)}
	if !h.knownHead { // every key in the queue is at least as new as the claim
		compares = append(compares, clientv3.Compare(clientv3.CreateRevision(h.queue()), ">", token-1).WithPrefix())
	}
	if wantFenceRevision != AnyRevision {
		compares = append(compares, modRevisionIs(h.fenceKey(), wantFenceRevision))
	}
	return compares
}

// read is like fetch, but also reports a refusal.
func (s Handles) read(ctx context.Context, op string, reads ...clientv3.Op) (sessiontxn.Result, error) {
	resp, err := s.fetch(ctx, op, reads...)
	s.reportRefusal(ctx, err)
	return resp, err
}

// fetch performs the reads in a transaction that requires all claims to hold. It also reads each lock's fence key, and
// appends those to the results.
func (s Handles) fetch(ctx context.Context, op string, reads ...clientv3.Op) (resp sessiontxn.Result, err error) {
	// The HTTP API and the command line have a new handle for each read, so the lookup of its claim does the reads too.
	if h := s[0]; len(s) == 1 && h.delegate != nil && h.delegate.isNew() && len(reads) <= maxReadsInLookup {
		if err := s.checkHeld(ctx, op); err != nil {
			return sessiontxn.Result{}, err
		}
		resp, err := h.delegate.lookupAndRead(ctx, op, append(slices.Clip(reads), clientv3.OpGet(h.fenceKey()))...)
		if err != nil {
			return sessiontxn.Result{}, handleError{h, err}
		}
		return resp, nil
	}

	req := s.request(op, slices.Clip(reads)...)
	for _, h := range s {
		if err := h.prepare(ctx, op); err != nil {
			return sessiontxn.Result{}, err
		}
		req.If = append(req.If, h.ifHolder(AnyRevision)...)
		req.Else = append(req.Else, h.refusalReads()...)

		// The fence is read even if nothing else is: etcd answers a transaction that only compares
		// without a quorum, even on a member that is cut off.
		req.Then = append(req.Then, clientv3.OpGet(h.fenceKey()))
	}

	resp, err = sendRead(ctx, s[0].core, req)
	switch {
	case err != nil:
		return sessiontxn.Result{}, errors.Join(s.held(), err)
	case !resp.Applied:
		return sessiontxn.Result{}, s.refusal(ctx, req.Op, resp)
	}

	for i, h := range s {
		h.noteHeld(resp.Revision, resp.First(len(reads)+i).GetModRevision())
	}
	return resp, nil
}

// noteHeld records that an operation has found the claim holding the lock at a revision, and what the fence's mod
// revision was then. Concurrent operations may return out of order, so only the latest revision counts.
func (h *KV) noteHeld(revision, fence int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.knownHead = true
	if revision >= h.heldAtRevision {
		h.heldAtRevision, h.fenceRevision = revision, fence
	}
}

// held returns nil unless one of the locks is known to have ended. A delegated handle never knows.
func (s Handles) held() error {
	for _, h := range s {
		if h.lockState == nil {
			continue
		}
		if err := h.lockState.Check(); err != nil {
			return handleError{h, err}
		}
	}
	return nil
}

// checkHeld fails if one of the locks is known to be lost or ctx has ended. It sends no request.
func (s Handles) checkHeld(ctx context.Context, op string) error {
	if err := cmp.Or(s.held(), ctx.Err()); err != nil {
		return fmt.Errorf("%s of %s: %w", op, s, err)
	}
	return nil
}

// prepare runs the checks that must precede an operation.
func (h *KV) prepare(ctx context.Context, op string) error {
	if err := (Handles{h}).checkHeld(ctx, op); err != nil || h.delegate == nil {
		return err
	}
	if err := h.delegate.prepare(ctx, op); err != nil {
		return handleError{h, err}
	}
	return nil
}

// request returns a request without any condition.
func (s Handles) request(op string, ops ...clientv3.Op) sessiontxn.Request {
	return sessiontxn.Request{Op: fmt.Sprintf("%s of %s", op, s), Locks: s.locks(), Then: ops}
}

func (h *KV) fenceKey() string { return h.core.Space.Fence(h.seq.Lock) }

func (h *KV) queue() string { return h.core.Space.Queue(h.seq.Lock) }

func modRevisionIs(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(key), "=", revision)
}
