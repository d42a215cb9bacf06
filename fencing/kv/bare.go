package kv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	random "math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// Check returns nil if seq belongs to the current holder, and otherwise the error that an
// operation with seq would return. The answer may be out of date when it arrives; only a
// fence is certain. Check does not change the fence.
func Check(ctx context.Context, etcd *clientv3.Client, seq fencing.Sequencer, cfg Config) error {
	handle, err := New(etcd, seq, cfg)
	if err != nil {
		return err
	}
	ctx, cancel := outcome.WithTimeout(ctx, handle.config.Timeout)
	defer cancel()
	doing := fmt.Sprintf("check %s", seq)
	found, err := handle.look(ctx, doing)
	if err != nil {
		return err
	}
	if err := handle.mustBeHead(found.head); err != nil {
		return fmt.Errorf("%s: %w", doing, err)
	}
	return nil
}

// Services that write behind one lock at the same time overtake each other. They pause for
// a random time between these limits, so that each gets its turn.
const (
	firstPause = 5 * time.Millisecond
	lastPause  = 160 * time.Millisecond
)

// bare is what a handle without a session knows of the fence.
type bare struct {
	turn       chan struct{} // one write at a time, because each changes the fence
	fence      int64         // the mod revision m with which the next write is sent; under KV.mu
	last       string        // what the writer's key contained at that revision, or ""; under KV.mu
	unknown    bool          // a write sent with it may still be applied; under KV.mu
	ifRevision *int64        // the revision for the next write, see IfFenceRevision; under KV.mu
	readAt     time.Time     // when that was; under KV.mu
	aliveAt    int64         // the latest revision at which the claim is known to have existed; under KV.mu
}

// freshTime is how long the fence's revision is used without another look. The history
// that shows what came after it is compacted some minutes later.
const freshTime = 10 * time.Second

// sighting is the state of a bare sequencer's lock at one revision.
type sighting struct {
	fence *mvccpb.KeyValue
	claim *mvccpb.KeyValue // the live claim with the sequencer's token
	head  *mvccpb.KeyValue // the oldest claim in the queue
	last  *mvccpb.KeyValue // the last writes by services
}

// find finds the claim of a bare sequencer, unless it is known. If an earlier write of
// this handle may still be applied, find first makes sure that it cannot.
func (kv *KV) find(ctx context.Context, doing string) error {
	kv.mu.Lock()
	known, unknown := kv.claim != "", kv.bare.unknown
	fresh := time.Since(kv.bare.readAt) < freshTime
	kv.mu.Unlock()
	if unknown {
		return kv.moveFence(ctx, doing)
	}
	if known && fresh {
		return nil
	}
	found, err := kv.look(ctx, doing)
	if err != nil {
		return err
	}
	if err := kv.mustBeHead(found.head); err != nil { // a copy of a write must not arrive when it holds
		return fmt.Errorf("%s: %w", doing, err)
	}
	kv.mu.Lock()
	defer kv.mu.Unlock()
	if m := found.fence.GetModRevision(); kv.claim == "" || m > kv.bare.fence && !kv.bare.unknown { // otherwise, another call knows more
		kv.claim, kv.bare.fence, kv.bare.last = string(found.claim.Key), m, string(found.last.GetValue())
	}
	kv.bare.readAt = time.Now()
	return nil
}

// look reads the fence and the queue at one revision. Its errors are meant for the user.
func (kv *KV) look(ctx context.Context, doing string) (sighting, error) {
	resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return kv.etcd.Txn(ctx).Then(clientv3.OpGet(kv.space.Fence(kv.seq.Lock)), kv.claimOfToken(), kv.firstInQueue(), clientv3.OpGet(kv.space.Writer(kv.seq.Lock)), clientv3.OpGet(kv.space.Turn(kv.seq.Lock))).Commit()
	})
	if err != nil {
		return sighting{}, outcome.ReadError(ctx, doing, err, kv.etcd.Endpoints())
	}
	kv.notice(kvOf(resp.Responses[4])) // a service may have a new handle for each request
	found := sighting{fence: kvOf(resp.Responses[0]), claim: kvOf(resp.Responses[1]), head: kvOf(resp.Responses[2]), last: kvOf(resp.Responses[3])}
	if found.claim == nil {
		err = kv.past(ctx)
	} else {
		err = kv.mustBeExclusive(found.claim)
	}
	if err == nil || errors.Is(err, fencing.ErrNotHeld) {
		err = cmp.Or(kv.overtaken(found), err)
	}
	if err != nil {
		return sighting{}, fmt.Errorf("%s: %w", doing, err)
	}
	kv.mu.Lock()
	defer kv.mu.Unlock()
	kv.bare.aliveAt = max(kv.bare.aliveAt, resp.Header.Revision)
	return found, nil
}

// overtaken returns a StaleError if the fence is above the token, or if the claim is gone
// and there is a newer one. Otherwise it returns nil.
func (kv *KV) overtaken(found sighting) error {
	head := found.head
	if found.claim != nil {
		head = nil
	}
	highest, err := kv.newer(found.fence, head)
	if err == nil && highest > 0 {
		err = &fencing.StaleError{Guard: kv.seq.Lock, Token: kv.seq.Token, Highest: highest}
	}
	return err
}

// writeBare carries out a write for a handle without a session. The package comment
// explains why it is applied only once.
func (kv *KV) writeBare(ctx context.Context, req request) (answer, error) {
	select {
	case kv.bare.turn <- struct{}{}:
		defer func() { <-kv.bare.turn }()
	case <-ctx.Done():
		return answer{}, outcome.ReadError(ctx, req.doing, ctx.Err(), kv.etcd.Endpoints())
	}
	if err := kv.find(ctx, req.doing); err != nil {
		return answer{}, err
	}
	kv.giveWay(ctx)
	asked := time.Now()
	for pause := firstPause; ; pause = min(2*pause, lastPause) {
		if ctx.Err() != nil { // during a pause: nothing is under way
			return answer{}, outcome.ReadError(ctx, req.doing, ctx.Err(), kv.etcd.Endpoints())
		}
		if err := kv.find(ctx, req.doing); err != nil {
			return answer{}, err
		}
		bound, err := kv.bind()
		if err != nil {
			return answer{}, fmt.Errorf("%s: %w", req.doing, err)
		}
		a, done, err := kv.writeOnce(ctx, req)
		if done || err != nil {
			return a, err
		}
		if bound {
			return answer{}, fmt.Errorf("%s: %w", req.doing, ErrMoved)
		}
		if time.Since(asked) > patience {
			if err := kv.askForPause(ctx, req.doing); err != nil {
				return answer{}, err
			}
			asked = time.Now()
			continue
		}
		outcome.Pause(ctx, random.N(pause)) // others write, too
	}
}

// bind makes the next write use the revision that the caller has set with IfFenceRevision,
// if any.
func (kv *KV) bind() (bound bool, err error) {
	kv.mu.Lock()
	defer kv.mu.Unlock()
	m := kv.bare.ifRevision
	kv.bare.ifRevision = nil
	switch {
	case m == nil:
		return false, nil
	case kv.bare.fence > *m: // revisions only rise
		return true, ErrMoved
	case kv.bare.fence < *m:
		kv.bare.fence, kv.bare.last = *m, ""
	}
	return true, nil
}

// writeOnce sends a write with the fence's revision as last known. If another client has
// written since, nothing is applied and done is false; the new revision is known then.
func (kv *KV) writeOnce(ctx context.Context, req request) (a answer, done bool, _ error) {
	fence, writer := kv.space.Fence(kv.seq.Lock), kv.space.Writer(kv.seq.Lock)
	kv.mu.Lock()
	m, last := kv.bare.fence, kv.bare.last
	kv.mu.Unlock()
	mine := keys.NewWrite(m)
	earlier, _, _ := keys.ParseWriter(last) // what is not valid is dropped
	last = earlier.With(mine)
	ifs := append(kv.alive(), clientv3.Compare(clientv3.ModRevision(fence), "=", m))
	then := []clientv3.Op{clientv3.OpPut(fence, string(keys.Claimed(kv.seq.Token))), clientv3.OpPut(writer, last)}
	otherwise := append(kv.why(), clientv3.OpGet(writer))
	all, ops, reads := slices.Concat(ifs, req.ifs), slices.Concat(then, req.ops), slices.Concat(otherwise, req.unmet)
	var copies atomic.Int64
	resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		copies.Add(1)
		return kv.etcd.Txn(ctx).If(all...).Then(ops...).Else(reads...).Commit()
	})
	if err != nil {
		return answer{}, false, kv.notAnswered(ctx, req.doing, err, copies.Load() > 1)
	}
	if resp.Succeeded {
		kv.learn(resp.Header.Revision, last)
		a, err = kv.answered(req, answer{met: true, revision: resp.Header.Revision, found: resp.Responses[len(then):]})
		return a, true, err
	}
	after := sighting{fence: kvOf(resp.Responses[0]), claim: kvOf(resp.Responses[1]), last: kvOf(resp.Responses[reasons])}
	at, err := kv.appliedAt(ctx, m, mine, after)
	if err != nil {
		kv.learn(after.fence.GetModRevision(), string(after.last.GetValue()))
		return answer{}, false, fmt.Errorf("%s: %w: %w", req.doing, fencing.ErrUncertain, err)
	}
	if at > 0 { // a copy of the request arrived first
		kv.learn(at, "")
		found, err := kv.recall(ctx, &journal.Write{Applied: true, Revision: at, Then: req.ops})
		if err != nil {
			return answer{}, false, fmt.Errorf("%s: %w: it was applied, but what it found was lost: %w", req.doing, fencing.ErrUncertain, err)
		}
		return answer{met: true, revision: at, found: found}, true, nil
	}
	now := after.fence.GetModRevision()
	kv.learn(now, string(after.last.GetValue()))
	found := append(resp.Responses[:reasons:reasons], resp.Responses[reasons+1:]...)
	a, err = kv.answered(req, answer{revision: resp.Header.Revision, found: found})
	return a, now == m, err
}

// notAnswered returns the error for a write that failed. If several copies were sent, the
// refusal of one says nothing about the others.
func (kv *KV) notAnswered(ctx context.Context, doing string, err error, several bool) error {
	several = several && !outcome.Unsent(err)
	kv.mu.Lock()
	kv.bare.unknown = several || !outcome.Answered(err)
	kv.mu.Unlock()
	if several && outcome.Certain(err) {
		// Not outcome.Refused, whose error may match ErrUnavailable: that says nothing was changed.
		return fmt.Errorf("%s: %w: one copy of the request was refused (%w), but another may have been applied", doing, fencing.ErrUncertain, err)
	}
	return outcome.WriteError(ctx, doing, err, kv.etcd.Endpoints())
}

// appliedAt returns the revision at which a write was applied, or 0 if it was not and never
// will be. Only the first write after m, the fence's revision with which it was sent, can be
// this one. now is what the write's Else branch has read.
//
// The evidence is the writer's key. It is never removed while the claim or the fence exists,
// so it is complete if the claim is still there, or if the fence is the one that had the
// revision m. Otherwise, it may have been removed after the write, and even created again,
// and only the history can tell. If that is gone, too, appliedAt returns an error.
func (kv *KV) appliedAt(ctx context.Context, m int64, mine string, now sighting) (at int64, err error) {
	last := now.last
	sameClaim := now.claim.GetCreateRevision() == int64(kv.seq.Token)
	sameFence := now.fence != nil && now.fence.CreateRevision <= m
	if !sameClaim && !sameFence {
		if last, err = kv.writerAtClaimEnd(ctx); err != nil {
			return 0, fmt.Errorf("the claim is gone, and the history does not show whether the write came first: %w", err)
		}
	}
	m = max(m, int64(kv.seq.Token)) // if there was no fence, there may have been one before the claim
	if last == nil || last.ModRevision <= m || len(last.Value) == 0 {
		return 0, nil
	}
	entries, since, invalid := keys.ParseWriter(string(last.Value))
	switch i := slices.Index(entries, mine); {
	case i == 0:
		return last.ModRevision, nil
	case i < 0 && invalid == nil && since <= m:
		return 0, nil
	}
	first, err := journal.FirstChange(ctx, kv.etcd, string(last.Key), m)
	if err == nil && len(first) > 0 && strings.HasPrefix(string(first[0].Value), mine) {
		at = first[0].ModRevision
	}
	return at, err
}

// writerAtClaimEnd reads the writer's key as it was just before the claim was deleted, after
// which no write with its token could be applied. It returns nil if there was no such key.
func (kv *KV) writerAtClaimEnd(ctx context.Context) (*mvccpb.KeyValue, error) {
	kv.mu.Lock()
	claim, aliveAt := kv.claim, kv.bare.aliveAt
	kv.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for deleted := range kv.etcd.Watch(kv.config.Members.Stream(ctx), claim, clientv3.WithRev(aliveAt+1), clientv3.WithFilterPut()) {
		if err := deleted.Err(); err != nil {
			return nil, err
		}
		if len(deleted.Events) == 0 {
			continue
		}
		resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.GetResponse, error) {
			return kv.etcd.Get(ctx, kv.space.Writer(kv.seq.Lock), clientv3.WithRev(deleted.Events[0].Kv.ModRevision-1))
		})
		if err != nil || len(resp.Kvs) == 0 {
			return nil, err
		}
		return resp.Kvs[0], nil
	}
	return nil, cmp.Or(ctx.Err(), outcome.ErrWatchClosed)
}

// learn records the fence's current mod revision.
func (kv *KV) learn(fence int64, last string) {
	kv.mu.Lock()
	defer kv.mu.Unlock()
	kv.bare.fence, kv.bare.last, kv.bare.unknown, kv.bare.readAt = fence, last, false, time.Now()
}

// moveFence changes the fence's mod revision, so that an earlier write whose outcome is
// unknown can no longer be applied.
func (kv *KV) moveFence(ctx context.Context, doing string) error {
	fence := kv.space.Fence(kv.seq.Lock)
	kv.mu.Lock()
	m, last := kv.bare.fence, kv.bare.last
	kv.mu.Unlock()
	ifs := append(kv.alive(), clientv3.Compare(clientv3.ModRevision(fence), "=", m))
	resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return kv.etcd.Txn(ctx).If(ifs...).Then(clientv3.OpPut(fence, string(keys.Claimed(kv.seq.Token)))).Else(kv.why()...).Commit()
	})
	if err != nil {
		if _, gone := kv.look(ctx, doing); errors.Is(gone, fencing.ErrNotHeld) || errors.Is(gone, fencing.ErrStale) {
			return gone // without the claim, no earlier write can be applied
		}
		return fmt.Errorf("%w; nothing was read or written: an earlier write through this handle may still be applied, and the fence could not be updated to prevent that",
			outcome.ReadError(ctx, doing, err, kv.etcd.Endpoints()))
	}
	now := resp.Header.Revision
	if !resp.Succeeded {
		now, last = kvOf(resp.Responses[0]).GetModRevision(), ""
	}
	kv.mu.Lock()
	if kv.bare.fence == m { // otherwise, another call has moved the fence, and a later write may be under way
		kv.bare.fence, kv.bare.last, kv.bare.unknown, kv.bare.readAt = now, last, false, time.Now()
	}
	kv.mu.Unlock()
	_, err = kv.answered(request{doing: doing}, answer{met: resp.Succeeded, found: resp.Responses})
	return err
}

// past returns what happened to a token that no live claim has. It reads the queue as it
// was at the token's revision.
func (kv *KV) past(ctx context.Context) error {
	resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return kv.etcd.Get(ctx, kv.space.Queue(kv.seq.Lock), append(kv.tokenRange(), clientv3.WithRev(int64(kv.seq.Token)))...)
	})
	switch {
	case errors.Is(err, rpctypes.ErrCompacted):
		return fmt.Errorf("%w: no claim has token %v now, and the history that would show whether one ever did has been compacted", fencing.ErrNotHeld, kv.seq.Token)
	case errors.Is(err, rpctypes.ErrFutureRev):
		return fmt.Errorf("%w: token %v of %q is higher than any token of the cluster", fencing.ErrNotIssued, kv.seq.Token, kv.seq.Lock)
	case err != nil:
		return outcome.ReadError(ctx, "look for its claim", err, kv.etcd.Endpoints())
	case len(resp.Kvs) == 0:
		return fmt.Errorf("%w: no claim on %q ever had token %v", fencing.ErrNotIssued, kv.seq.Lock, kv.seq.Token)
	}
	if err := kv.mustBeExclusive(resp.Kvs[0]); err != nil {
		return err
	}
	return fmt.Errorf("%w: the claim of token %v is gone: it was released, broken, or its session ended", fencing.ErrNotHeld, kv.seq.Token)
}

// mustBeExclusive refuses the token of a shared claim, which must not fence others.
func (kv *KV) mustBeExclusive(claim *mvccpb.KeyValue) error {
	if keys.DecodeClaim(claim.Value).Mode == keys.Exclusive {
		return nil
	}
	return fmt.Errorf("%w: token %v of %q belongs to a shared claim, which has no sequencer", fencing.ErrNotIssued, kv.seq.Token, kv.seq.Lock)
}

// mustBeHead refuses a claim that does not hold the lock yet because a live claim is
// ahead of it.
func (kv *KV) mustBeHead(head *mvccpb.KeyValue) error {
	if head == nil || head.CreateRevision >= int64(kv.seq.Token) {
		return nil
	}
	return fmt.Errorf("%w: token %v still waits in the queue, behind token %v", fencing.ErrNotHeld, kv.seq.Token, head.CreateRevision)
}

// nobodyBefore returns a compare that holds while no live claim is older than the
// handle's: every key in the queue has a create revision of at least the token.
func (kv *KV) nobodyBefore() clientv3.Cmp {
	queue := kv.space.Queue(kv.seq.Lock)
	return clientv3.Compare(clientv3.CreateRevision(queue), ">", int64(kv.seq.Token)-1).WithPrefix()
}

// firstInQueue reads the oldest claim, including its value: reads of keys alone do not
// return the lease.
func (kv *KV) firstInQueue() clientv3.Op {
	return clientv3.OpGet(kv.space.Queue(kv.seq.Lock), clientv3.WithFirstCreate()...)
}

// claimOfToken reads the live claim with the token. It looks for the create revision: a
// hold that is renewed for longer moves to another lease, which rewrites its key.
func (kv *KV) claimOfToken() clientv3.Op {
	return clientv3.OpGet(kv.space.Queue(kv.seq.Lock), kv.tokenRange()...)
}

func (kv *KV) tokenRange() []clientv3.OpOption {
	token := int64(kv.seq.Token)
	return []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithMinCreateRev(token), clientv3.WithMaxCreateRev(token)}
}
