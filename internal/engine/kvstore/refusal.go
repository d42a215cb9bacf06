package kvstore

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// The results of the reads that [KV.state] returns.
const (
	stateFence = iota
	stateClaim
	stateHead
	stateWriter // the key that lists the latest delegated writes
)

// state returns the reads of the lock's state, including the given read of the handle's claim. The head
// of the queue is read with its value, because the value contains the claim's mode.
func (h *KV) state(claim clientv3.Op) []clientv3.Op {
	reads := []clientv3.Op{clientv3.OpGet(h.fenceKey()), claim, clientv3.OpGet(h.queue(), clientv3.WithFirstCreate()...)}
	if h.delegate != nil {
		reads = append(reads, clientv3.OpGet(h.core.Space.Writer(h.seq.Lock)))
	}
	return reads
}

// refusalReads returns the reads for a transaction's Else branch, which show why it was refused. The handle must know
// its claim.
func (h *KV) refusalReads() []clientv3.Op {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.state(clientv3.OpGet(h.claim))
}

// stateOf returns the part of an Else branch's results that is the state of the i-th lock.
func (s Handles) stateOf(i int, states sessiontxn.Result) sessiontxn.Result {
	each := len(states.Responses) / len(s)
	states.Responses = states.Responses[i*each:]
	return states
}

// refusal returns why the compares of a fenced request did not hold, given the state of each lock. If every claim still
// holds, a condition on the fence's revision or on a record must have failed, which is a conflict.
func (s Handles) refusal(ctx context.Context, op string, states sessiontxn.Result) error {
	for i, h := range s {
		if err := h.checkState(ctx, s.stateOf(i, states)); err != nil {
			return fmt.Errorf("%s: %w", op, s.blame(h, err))
		}
	}
	return fmt.Errorf("%s: %w", op, kv.ErrConflict)
}

// blame marks an error as caused by one handle. If there are others, the message names its lock.
func (s Handles) blame(h *KV, err error) error {
	if len(s) > 1 {
		err = fmt.Errorf("lock %q: %w", h.seq.Lock, err)
	}
	return handleError{h, err}
}

// handleError is an error that concerns one particular handle of a transaction.
type handleError struct {
	handle *KV
	err    error
}

func (e handleError) Error() string { return e.err.Error() }
func (e handleError) Unwrap() error { return e.err }

// LockOf returns the lock that an error of this package concerns, or "" if it concerns no lock in particular.
func LockOf(err error) string {
	if e, ok := errors.AsType[handleError](err); ok {
		return e.handle.seq.Lock
	}
	return ""
}

// refusedHandle returns the handle that a refusal concerns.
func (s Handles) refusedHandle(refusal error) *KV {
	if e, ok := errors.AsType[handleError](refusal); ok {
		return e.handle
	}
	return s[0]
}

// checkState returns nil if the handle's claim holds the lock. A StaleError calls that lock the guard, because it
// guards the records.
func (h *KV) checkState(ctx context.Context, state sessiontxn.Result) error {
	token := h.seq.Token
	head := state.First(stateHead)
	highest, err := h.overtakenBy(state.First(stateFence), head)
	switch exists := state.First(stateClaim).GetCreateRevision() == int64(token); {
	case err != nil:
		return err
	case highest >= token:
		// sim:reached fence: it refuses a stale token
		stale := &fencing.StaleError{Guard: h.seq.Lock, Token: token, Highest: highest}
		if broken := h.findBreak(ctx); broken != nil {
			return fmt.Errorf("%w: %w", broken, stale)
		}
		return stale
	case !exists:
		if broken := h.findBreak(ctx); broken != nil {
			return fmt.Errorf("%w: %w", fencing.ErrNotHeld, broken)
		}
		return fmt.Errorf("%w: the claim of token %v is gone: it was released, broken, or its session ended", fencing.ErrNotHeld, token)
	case head.CreateRevision < int64(token) && !h.shared:
		// sim:reached fence: it refuses a waiter
		return fmt.Errorf("%w: token %v still waits in the queue, behind token %v", fencing.ErrNotHeld, token, head.CreateRevision)
	}
	return nil
}

// findBreak returns a *fencing.BrokenError if the handle's claim is known to have been broken, and otherwise
// nil. It sends a separate request, so that only refused operations pay for the lookup.
func (h *KV) findBreak(ctx context.Context) error {
	read := clientv3.OpGet(h.core.Space.Break(h.seq.Lock, false, h.seq.Token))
	resp, err := sendRead(ctx, h.core, sessiontxn.Request{Op: "read who broke it", Then: []clientv3.Op{read}})
	if err != nil {
		return nil // the operation is refused either way
	}
	return keys.Broken(h.seq.Lock, h.seq.Token, resp.First(0).GetValue())
}

// overtakenBy returns a token that has overtaken the handle's: either the fence's, or that of the first claim
// in the queue. It returns 0 if there is none.
func (h *KV) overtakenBy(fence, head *mvccpb.KeyValue) (highest fencing.Token, err error) {
	if fence != nil {
		value, err := keys.ParseFence(string(fence.Value))
		if err != nil {
			return 0, err
		}
		if value > keys.FenceValueOf(h.seq.Token) {
			highest = value.Token()
		}
	}

	if head.GetCreateRevision() > int64(h.seq.Token) {
		if bothShared := h.shared && keys.DecodeClaim(head.Value).Mode == keys.Shared; !bothShared {
			highest = max(highest, fencing.Token(head.CreateRevision))
		}
	}
	return highest, nil
}

// reportRefusal tells the client's observer if err means that the token does not hold the lock. That includes a write
// after Unlock, which is refused without being sent.
func (s Handles) reportRefusal(ctx context.Context, err error) {
	if isRefusal(err) {
		h := s.refusedHandle(err)
		h.core.Refused(ctx, h.seq, err)
	}
}

func isRefusal(err error) bool {
	return errors.Is(err, fencing.ErrStale) || errors.Is(err, fencing.ErrNotHeld) || errors.Is(err, fencing.ErrNotIssued)
}

// recordRefusal stores the token of a refused write, for people who inspect the lock. A stale holder may keep trying,
// so nothing is put if the key already has that token.
func (h *KV) recordRefusal(ctx context.Context) {
	key, token := h.core.Space.Refused(h.seq.Lock), h.seq.Token.String()
	req := Handles{h}.request("record a refusal")
	req.If = []clientv3.Cmp{clientv3.Compare(clientv3.Value(key), "=", token)}
	req.Else = []clientv3.Op{clientv3.OpPut(key, token)}
	_, _ = sendWrite(ctx, h.core, req) // best effort; the write is refused either way
}
