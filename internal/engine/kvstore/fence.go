package kvstore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// write is a change to some records.
type write struct {
	op        string         // describes the write in errors
	ifFence   int64          // the revision that the fence must have, or AnyRevision
	ifRecords []clientv3.Cmp // further conditions, for an owned handle
	ops       []clientv3.Op
}

// A Set contains the handles of locks that one session holds together, or a single handle of any kind. Its
// operations pass all their fences in one transaction.
type Set []*KV

func (h *KV) read(ctx context.Context, op string, reads ...clientv3.Op) (response, error) {
	return Set{h}.read(ctx, op, reads...)
}

func (h *KV) write(ctx context.Context, w write) (response, error) { return Set{h}.write(ctx, w) }

// read is like fetch, but also reports a refusal.
func (s Set) read(ctx context.Context, op string, reads ...clientv3.Op) (response, error) {
	resp, err := s.fetch(ctx, op, reads...)
	s.reportRefusal(ctx, err)
	return resp, err
}

// fetch passes the fences and performs the reads. The fences themselves are appended to the results.
func (s Set) fetch(ctx context.Context, op string, reads ...clientv3.Op) (resp response, err error) {
	req := request{Then: slices.Clip(reads)}
	for _, h := range s {
		if err := h.prepare(ctx, op); err != nil {
			return response{}, err
		}
		// The fence is read even if nothing else is: etcd answers a transaction that only compares
		// without a quorum, even on a member that is cut off.
		req.add(h.fenced(op, AnyRevision, clientv3.OpGet(h.fenceKey())))
	}

	resp, err = sendRead(ctx, s[0].core, req)
	switch {
	case err != nil:
		return response{}, errors.Join(s[0].held(), err)
	case !resp.Succeeded:
		return response{}, s.refusal(ctx, req.Op, resp)
	}

	for i, h := range s {
		h.admitted(resp.Revision, resp.first(len(reads)+i).GetModRevision())
	}
	return resp, nil
}

// write passes the fences and performs one write per handle. The results begin with those of the first write.
func (s Set) write(ctx context.Context, writes ...write) (resp response, err error) {
	first := s[0]
	if first.shared {
		return response{}, fmt.Errorf("%s behind %q: %w: a shared holder has none, and can only read: take the lock exclusively",
			writes[0].op, first.seq.Lock, fencing.ErrMissing)
	}
	if err := first.checkHeld(ctx, writes[0].op); err != nil {
		s.reportRefusal(ctx, err)
		return response{}, err
	}

	if first.delegate != nil {
		resp, err = first.delegate.write(ctx, writes[0])
	} else {
		resp, err = s.commit(ctx, writes)
	}

	s.reportRefusal(ctx, err)
	s.recordWrite(ctx, err)
	return resp, err
}

// recordWrite records the result of a write: a success as progress, and a refusal in the store.
func (s Set) recordWrite(ctx context.Context, err error) {
	if err == nil {
		fencing.Progress(ctx)
		fencing.ReportProgress(s[0].seq) // the others belong to the same holder
	} else if isRefusal(err) {
		for _, h := range s {
			h.recordRefusal(ctx)
		}
	}
}

// commit carries out the writes of owned handles, within the request timeout.
func (s Set) commit(ctx context.Context, writes []write) (response, error) {
	req := s.fencedWrites(writes)
	limited, cancel := s[0].core.Conn.WithTimeout(ctx)
	defer cancel()
	resp, err := commit(limited, s[0].grant.Session, req)
	if err != nil {
		return response{}, err
	}
	return s.interpret(ctx, req, resp)
}

// fencedWrites returns the request for one write per handle.
func (s Set) fencedWrites(writes []write) request {
	var req request
	for i, h := range s {
		req.add(h.fencedWrite(writes[i]))
		req.If = append(req.If, writes[i].ifRecords...)
	}
	req.Groupable = len(s) == 1 && writes[0].ifFence == AnyRevision && len(writes[0].ifRecords) == 0
	return req
}

// interpret returns the response to a fenced write if it was applied, and otherwise the reason why it was not.
func (s Set) interpret(ctx context.Context, req request, resp response) (_ response, err error) {
	if resp.Succeeded {
		for _, h := range s {
			h.admitted(resp.Revision, resp.Revision)
		}
		return resp, nil
	}

	if resp.Results == nil {
		if resp, err = sendRead(ctx, s[0].core, request{Op: req.Op, Locks: req.Locks, Then: req.Else}); err != nil {
			return response{}, err
		}
	}
	return response{}, s.refusal(ctx, req.Op, resp)
}

// held returns nil unless the lock is known to have ended. A delegated handle never knows.
func (h *KV) held() error {
	if h.grant == nil {
		return nil
	}
	return h.grant.Check()
}

// checkHeld fails if the lock is known to be lost or ctx has ended. It sends no request.
func (h *KV) checkHeld(ctx context.Context, op string) error {
	err := h.held()
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("%s of %s: %w", op, h.seq, err)
	}
	return nil
}

// prepare runs the checks that must precede an operation.
func (h *KV) prepare(ctx context.Context, op string) error {
	if err := h.checkHeld(ctx, op); err != nil || h.delegate == nil {
		return err
	}
	return h.delegate.prepare(ctx, op)
}

// request returns a request without any condition.
func (h *KV) request(op string, ops ...clientv3.Op) request {
	return request{Op: fmt.Sprintf("%s of %s", op, h.seq), Locks: []string{h.seq.Lock}, Then: ops}
}

// fenced returns a request that is applied only if the handle's claim holds the lock. Otherwise, the request
// reads what [Set.refusal] needs.
func (h *KV) fenced(op string, ifFence int64, ops ...clientv3.Op) request {
	h.mu.Lock()
	defer h.mu.Unlock()

	token := int64(h.seq.Token)
	req := h.request(op, ops...)
	req.If = []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(h.claim), "=", token)}
	if !h.first { // every key in the queue is at least as new as the claim
		req.If = append(req.If, clientv3.Compare(clientv3.CreateRevision(h.queue()), ">", token-1).WithPrefix())
	}
	if ifFence != AnyRevision {
		req.If = append(req.If, modRevisionIs(h.fenceKey(), ifFence))
	}

	req.Else = h.state(clientv3.OpGet(h.claim))
	return req
}

// fencedWrite returns the request for a write, which also raises the fence.
func (h *KV) fencedWrite(w write) request {
	raise := clientv3.OpPut(h.fenceKey(), string(keys.Claimed(h.seq.Token)))
	return h.fenced(w.op, w.ifFence, append(slices.Clip(w.ops), raise)...)
}

// The results of the reads that [KV.state] returns.
const (
	stateFence = iota
	stateClaim
	stateHead
	stateWriter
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

// admitted records that the fence has admitted an operation.
func (h *KV) admitted(revision, fence int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.first = true
	if revision >= h.alive {
		h.alive, h.fence = revision, fence
	}
}

// refusal returns why the compares of a fenced request did not hold, given the state of each lock.
func (s Set) refusal(ctx context.Context, op string, states response) error {
	each := len(states.Results) / len(s)
	for i, h := range s {
		if err := h.checkState(ctx, response{Results: states.Results[i*each:]}); err != nil {
			return fmt.Errorf("%s: %w", op, err)
		}
	}
	return fmt.Errorf("%s: %w", op, kv.ErrConflict)
}

// checkState returns nil if the handle's claim holds the lock.
func (h *KV) checkState(ctx context.Context, state response) error {
	token := h.seq.Token
	head := state.first(stateHead)
	highest, err := h.overtakenBy(state.first(stateFence), head)
	switch exists := state.first(stateClaim).GetCreateRevision() == int64(token); {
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
	resp, err := sendRead(ctx, h.core, request{Op: "read who broke it", Then: []clientv3.Op{read}})
	if err != nil {
		return nil // the operation is refused either way
	}
	return keys.Broken(h.seq.Lock, h.seq.Token, resp.first(0).GetValue())
}

// overtakenBy returns a token that has overtaken the handle's: either the fence's, or that of the first claim
// in the queue. It returns 0 if there is none.
func (h *KV) overtakenBy(fence, head *mvccpb.KeyValue) (highest fencing.Token, err error) {
	if fence != nil {
		value, err := keys.ParseFence(string(fence.Value))
		if err != nil {
			return 0, err
		}
		if value > keys.Claimed(h.seq.Token) {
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

// reportRefusal tells the client's observer if err is a refusal by the fence.
func (s Set) reportRefusal(ctx context.Context, err error) {
	if isRefusal(err) {
		s[0].core.Refused(ctx, s[0].seq, err)
	}
}

func isRefusal(err error) bool {
	return errors.Is(err, fencing.ErrStale) || errors.Is(err, fencing.ErrNotHeld) || errors.Is(err, fencing.ErrNotIssued)
}

// recordRefusal stores the token of a refused write, for people who inspect the lock. It does so once per
// token.
func (h *KV) recordRefusal(ctx context.Context) {
	key, token := h.core.Space.Refused(h.seq.Lock), h.seq.Token.String()
	req := h.request("record a refusal")
	req.If = []clientv3.Cmp{clientv3.Compare(clientv3.Value(key), "=", token)}
	req.Else = []clientv3.Op{clientv3.OpPut(key, token)}
	_, _ = sendWrite(ctx, h.core, req) // best effort; the write is refused either way
}

func (h *KV) fenceKey() string { return h.core.Space.Fence(h.seq.Lock) }

func (h *KV) queue() string { return h.core.Space.Queue(h.seq.Lock) }

func modRevisionIs(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(key), "=", revision)
}
