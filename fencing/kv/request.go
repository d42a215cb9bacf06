package kv

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// request is an operation of the user, ready to run behind the fence.
type request struct {
	doing string         // "put balance", for error messages
	write bool           // whether ops change anything
	ops   []clientv3.Op  // what to do
	ifs   []clientv3.Cmp // the user's compares, see Txn
	unmet []clientv3.Op  // reads for the user's answer if one of ifs does not hold
}

// answer is the result of a request.
type answer struct {
	met      bool             // the user's compares held, and ops were carried out
	revision int64            // of the store at that time
	found    []*pb.ResponseOp // the answers to ops, or to unmet
}

// run carries out a request behind the fence, and reports refusals to Config.Refused.
func (kv *KV) run(ctx context.Context, req request) (answer, error) {
	req.doing = fmt.Sprintf("%s of %s", req.doing, kv.seq)
	ctx, cancel := outcome.WithTimeout(ctx, kv.config.Timeout)
	defer cancel()
	err := kv.ready(ctx)
	var a answer
	asked := err == nil
	switch {
	case err != nil:
		err = fmt.Errorf("%s: %w", req.doing, err)
	case !req.write:
		a, err = kv.read(ctx, req)
	case kv.journal != nil:
		a, err = kv.writeHeld(ctx, req)
	default:
		a, err = kv.writeBare(ctx, req)
	}
	if errors.Is(err, fencing.ErrStale) || errors.Is(err, fencing.ErrNotHeld) || errors.Is(err, fencing.ErrNotIssued) {
		kv.config.Refused(ctx, kv.seq, err)
		if asked && req.write {
			kv.leaveWord(ctx)
		}
	}
	return a, err
}

// leaveWord records that a write was refused, for people who look at the lock. It does so
// once for each token.
func (kv *KV) leaveWord(ctx context.Context) {
	key, token := kv.space.Refused(kv.seq.Lock), kv.seq.Token.String()
	_, _ = outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return kv.etcd.Txn(ctx).If(clientv3.Compare(clientv3.Value(key), "=", token)).Else(clientv3.OpPut(key, token)).Commit()
	})
}

// ready refuses what can be refused without a request.
func (kv *KV) ready(ctx context.Context) error {
	if kv.held != nil {
		if err := kv.held(); err != nil {
			return err
		}
	}
	if err := kv.config.Closed(); err != nil {
		return err
	}
	return ctx.Err()
}

// read carries out a request that changes nothing. It first waits for earlier writes of
// this handle whose callers gave up, because the result must include them.
func (kv *KV) read(ctx context.Context, req request) (answer, error) {
	if err := kv.settle(ctx, req.doing); err != nil {
		return answer{}, err
	}
	// Include at least one Get: etcd answers a transaction that only compares without a
	// quorum, even on a member that is cut off.
	ops := append(req.ops[:len(req.ops):len(req.ops)], clientv3.OpGet(kv.claimKey()))
	ifs, reads := append(kv.alive(), req.ifs...), append(kv.why(), req.unmet...)
	resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return kv.etcd.Txn(ctx).If(ifs...).Then(ops...).Else(reads...).Commit()
	})
	if err != nil {
		if closed := kv.config.Closed(); closed != nil { // this is why no answer came
			return answer{}, fmt.Errorf("%s: %w", req.doing, closed)
		}
		return answer{}, outcome.ReadError(ctx, req.doing, err, kv.etcd.Endpoints())
	}
	a := answer{met: resp.Succeeded, revision: resp.Header.Revision, found: resp.Responses}
	if a.met {
		a.found = a.found[:len(req.ops)]
	}
	return kv.answered(req, a)
}

// settle waits until no write of this handle is under way whose caller gave up.
func (kv *KV) settle(ctx context.Context, doing string) error {
	switch {
	case kv.journal != nil:
		if err := kv.journal.Settle(ctx, kv.seq.Lock); err != nil {
			return fmt.Errorf("%w; an earlier write is still under way", outcome.ReadError(ctx, doing, err, kv.etcd.Endpoints()))
		}
		// A session that ends stops waiting for its writes, although they can still be applied.
		if over := kv.held(); over != nil {
			return fmt.Errorf("%s: %w", doing, over)
		}
	case kv.held == nil:
		return kv.find(ctx, doing)
	}
	return nil
}

// writeHeld carries out a write through the session's journal.
func (kv *KV) writeHeld(ctx context.Context, req request) (answer, error) {
	kv.giveWay(ctx)
	fence := clientv3.OpPut(kv.space.Fence(kv.seq.Lock), string(keys.Claimed(kv.seq.Token)))
	w := &journal.Write{Locks: []string{kv.seq.Lock}, If: append(kv.alive(), req.ifs...), Then: req.ops, Else: append(kv.why(), req.unmet...)}
	if len(req.ifs) == 0 {
		w.Common = &fence
	} else {
		w.Then = append(req.ops[:len(req.ops):len(req.ops)], fence)
	}
	if err := kv.journal.Do(ctx, w); err != nil {
		return answer{}, kv.notWritten(ctx, req.doing, err)
	}
	a := answer{met: w.Applied, revision: w.Revision, found: w.Found}
	if a.found == nil {
		var err error
		if a.found, err = kv.recall(ctx, w); err != nil {
			return answer{}, fmt.Errorf("%s: %w: it is decided, but what it found was lost: %w", req.doing, fencing.ErrUncertain, err)
		}
	}
	if a.met {
		a.found = a.found[:len(req.ops)] // without the put of the fence
	}
	return kv.answered(req, a)
}

// notWritten returns the error for a write that the journal could not carry out.
func (kv *KV) notWritten(ctx context.Context, doing string, err error) error {
	if !errors.Is(err, journal.ErrOver) {
		return kv.journal.Explain(ctx, doing, err)
	}
	return fmt.Errorf("%s: %w", doing, cmp.Or(kv.held(), fmt.Errorf("%w: %w", fencing.ErrNotHeld, err)))
}

// recall reads from the store's history what a write has found, after its answer was
// lost. A write changes no key twice, so each operation saw its keys as they were before
// the transaction or, if an earlier operation had written them, after it.
func (kv *KV) recall(ctx context.Context, w *journal.Write) ([]*pb.ResponseOp, error) {
	ops := w.Else
	if w.Applied {
		ops = w.Then
	}
	written := map[string]bool{}
	found := make([]*pb.ResponseOp, len(ops))
	for i, op := range ops {
		key := string(op.KeyBytes())
		if !op.IsGet() {
			written[key], found[i] = true, &pb.ResponseOp{}
			continue
		}
		at := w.Revision
		if w.Applied && !written[key] {
			at--
		}
		if len(op.RangeBytes()) > 0 && w.Applied {
			return nil, errors.New("a list beside writes cannot be read back")
		}
		resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.GetResponse, error) {
			return kv.etcd.Get(ctx, key, clientv3.WithRange(string(op.RangeBytes())), clientv3.WithRev(at))
		})
		if err != nil {
			return nil, err
		}
		found[i] = &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: (*pb.RangeResponse)(resp)}}
	}
	return found, nil
}

// alive returns the compares that every operation must meet: the claim exists, and no live
// claim is ahead of it. Once an operation has succeeded, none can be ahead any more, and
// only the first compare is left.
func (kv *KV) alive() []clientv3.Cmp {
	kv.mu.Lock()
	defer kv.mu.Unlock()
	compares := []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(kv.claim), "=", int64(kv.seq.Token))}
	if !kv.first {
		compares = append(compares, kv.nobodyBefore())
	}
	return compares
}

// why returns reads that show why a compare did not hold; see explain.
func (kv *KV) why() []clientv3.Op {
	return []clientv3.Op{clientv3.OpGet(kv.space.Fence(kv.seq.Lock)), clientv3.OpGet(kv.claimKey()), kv.firstInQueue()}
}

const reasons = 3 // the number of operations that why returns

// answered finds out whether the fence refused a request or the user's own compares did
// not hold.
func (kv *KV) answered(req request, a answer) (answer, error) {
	if a.met {
		kv.mu.Lock()
		kv.first = true
		kv.bare.aliveAt = max(kv.bare.aliveAt, a.revision)
		kv.mu.Unlock()
		return a, nil
	}
	if err := kv.explain(kvOf(a.found[0]), kvOf(a.found[1]), kvOf(a.found[2])); err != nil {
		return answer{}, fmt.Errorf("%s: %w", req.doing, err)
	}
	a.found = a.found[reasons:]
	return a, nil
}

// explain returns why the fence refuses an operation with this claim, or nil if it does
// not.
func (kv *KV) explain(fence, claim, head *mvccpb.KeyValue) error {
	highest, err := kv.newer(fence, head)
	if err != nil {
		return err
	}
	if claim == nil || claim.CreateRevision != int64(kv.seq.Token) {
		if highest >= kv.seq.Token {
			return &fencing.StaleError{Guard: kv.seq.Lock, Token: kv.seq.Token, Highest: highest}
		}
		return fmt.Errorf("%w: the claim of token %v is gone: it was released, broken, or its session ended", fencing.ErrNotHeld, kv.seq.Token)
	}
	return kv.mustBeHead(head)
}

// newer returns a token that has overtaken the handle's: that of the fence, or that of
// the first claim in the queue. It returns 0 if there is none.
func (kv *KV) newer(fence, head *mvccpb.KeyValue) (highest fencing.Token, err error) {
	if fence != nil {
		value, err := keys.ParseFence(string(fence.Value))
		if err != nil {
			return 0, err
		}
		if value > keys.Claimed(kv.seq.Token) {
			highest = value.Token()
		}
	}
	reads := kv.held != nil && kv.journal == nil // shared holders do not overtake each other
	if head != nil && head.CreateRevision > int64(kv.seq.Token) && (!reads || keys.DecodeClaim(head.Value).Mode == keys.Exclusive) {
		highest = max(highest, fencing.Token(head.CreateRevision))
	}
	return highest, nil
}

// claimKey returns the key of the claim. A bare handle knows it once an operation has
// run.
func (kv *KV) claimKey() string {
	kv.mu.Lock()
	defer kv.mu.Unlock()
	return kv.claim
}

// kvOf returns the first key that an operation read, or nil.
func kvOf(found *pb.ResponseOp) *mvccpb.KeyValue {
	kvs := found.GetResponseRange().GetKvs()
	if len(kvs) == 0 {
		return nil
	}
	return kvs[0]
}
