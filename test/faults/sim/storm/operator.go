//go:build sim

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
)

// The faults in this file are what an operator does to the store, with fencelock or with etcd's own tools.

// retry repeats a request until it succeeds.
func retry(request func(context.Context) error) {
	for !tryOnce(request) {
		time.Sleep(100 * time.Millisecond)
	}
}

// tryOnce makes a request, and reports whether it has succeeded within a second.
func tryOnce(request func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return request(ctx) == nil
}

// chooseClaim returns the claim of a holder or a waiter. It prefers the victim's claims.
func (w *world) chooseClaim(v victim) (_ liveClaim, ok bool) {
	claims := slices.DeleteFunc(w.observer.liveClaims(), func(c liveClaim) bool { return c.Owner == "" || c.permit })
	own := slices.DeleteFunc(slices.Clone(claims), func(c liveClaim) bool { return !strings.HasPrefix(c.Owner, string(v.host().name)) })
	if len(own) > 0 {
		claims = own
	}

	if len(claims) == 0 {
		return liveClaim{}, false
	}
	return pick(claims...), true
}

func (w *world) breakClaim(v victim, _ time.Duration, f *history.Fault) bool {
	claim, ok := w.chooseClaim(v)
	if !ok {
		return false
	}

	f.Victims = []string{claim.Owner}
	f.Detail = fmt.Sprintf("%s#%d", claim.Lock, claim.Token)
	f.Cost.Sessions = true

	ctx := context.Background()
	if oneIn(2) {
		ctx = outgoing.WithCaller(context.WithValue(ctx, slowOperator{}, true), outgoing.Caller{})
	}
	e := w.observer.log.Call(history.Event{Kind: history.Break, Lock: claim.Lock, Claim: claim.Token})
	traffic.Settle(&e, w.observer.Break(ctx, client.Claim{Lock: claim.Lock, Token: fencing.Token(claim.Token)}, ""))
	w.observer.log.Return(e)

	if e.Outcome == history.Unknown {
		w.awaitEnd(claim)
	}
	return true
}

// revoke revokes the lease of a claim, and sometimes removes the history that shows what came before.
func (w *world) revoke(v victim, _ time.Duration, f *history.Fault) bool {
	claim, ok := w.chooseClaim(v)
	if !ok {
		return false
	}

	f.Victims = []string{claim.Owner}
	f.Lease = claim.Lease
	f.Detail = fmt.Sprintf("%x", claim.Lease)
	f.Cost.Sessions = true

	tryOnce(func(ctx context.Context) error {
		_, err := w.observer.Etcd().Revoke(ctx, clientv3.LeaseID(claim.Lease))
		return err
	})
	w.awaitEnd(claim)

	if oneIn(2) {
		w.compactSeen()
	}
	return true
}

// awaitEnd waits until a claim has ended, so that a fault lasts for as long as its request may still be applied.
func (w *world) awaitEnd(c liveClaim) {
	for pause := 100 * time.Microsecond; w.observer.isLive(c); pause = min(2*pause, time.Second) {
		time.Sleep(pause)
	}
}

// deleteSeals deletes the seals of all sessions, again and again.
func (w *world) deleteSeals(_ victim, d time.Duration, f *history.Fault) bool {
	f.Victims = nil
	f.Cost.Sessions = true // if the history is compacted, too

	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(upTo(100*time.Millisecond, time.Second)) {
		var deletes []clientv3.Op
		for _, seals := range w.observer.sessionSeals() {
			deletes = append(deletes, clientv3.OpDelete(seals, clientv3.WithPrefix()))
		}
		tryOnce(func(ctx context.Context) error {
			_, err := w.observer.Etcd().Txn(ctx).Then(deletes...).Commit()
			return err
		})
	}
	return true
}

// putForeignClaim puts a claim as etcd's own recipe or etcdctl would, and deletes it later. It may
// have no lease, or the very key that a session would use next.
func (w *world) putForeignClaim(v victim, d time.Duration, f *history.Fault) bool {
	beside, ok := w.chooseClaim(v)
	if !ok || beside.Hold {
		return false
	}

	queue := w.observer.space.Queue(beside.Lock)
	key := pick(queue+"foreign", keys.ClaimIn(queue, beside.Lease, pick(0, 1)))
	lease := pick(clientv3.LeaseID(beside.Lease), clientv3.NoLease)
	f.Victims = nil
	f.Detail = key
	f.Cost.Sessions = false

	etcd := w.observer.Etcd()
	tryOnce(func(ctx context.Context) error {
		absent := clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
		_, err := etcd.Txn(ctx).If(absent).Then(clientv3.OpPut(key, "", clientv3.WithLease(lease))).Commit()
		return err
	})

	time.Sleep(d)
	w.removeForeignClaims()
	return true
}

func (w *world) removeForeignClaims() {
	for _, c := range w.observer.liveClaims() {
		if c.Owner != "" {
			continue
		}
		retry(func(ctx context.Context) error {
			same := clientv3.Compare(clientv3.CreateRevision(c.key), "=", c.Token)
			_, err := w.observer.Etcd().Txn(ctx).If(same).Then(clientv3.OpDelete(c.key)).Commit()
			return err
		})
	}
}

// fillStore raises the alarm of a full store for a while.
func (w *world) fillStore(_ victim, d time.Duration, f *history.Fault) bool {
	f.Victims = nil
	f.Cost.Sessions = true

	// A request that gets stuck, as at a paused leader, could raise the alarm after the fault has been recorded as healed.
	// Reading the alarms takes the same path through Raft, and does no harm if it is late.
	if !tryOnce(w.alarmRequest(pb.AlarmRequest_GET)) {
		return false
	}

	tryOnce(w.alarmRequest(pb.AlarmRequest_ACTIVATE))
	time.Sleep(d)
	retry(w.alarmRequest(pb.AlarmRequest_DEACTIVATE))
	return true
}

func (w *world) alarmRequest(action pb.AlarmRequest_AlarmAction) func(context.Context) error {
	return func(ctx context.Context) error {
		request := &pb.AlarmRequest{Action: action, MemberID: 1, Alarm: pb.AlarmType_NOSPACE}
		_, err := pb.NewMaintenanceClient(w.observer.Etcd().ActiveConnection()).Alarm(ctx, request)
		return err
	}
}

// undoLateRequests undoes what the operator's unanswered requests have done after their faults were over.
func (w *world) undoLateRequests() {
	retry(w.alarmRequest(pb.AlarmRequest_DEACTIVATE))
	w.removeForeignClaims()
}

func (w *world) compact(_ victim, _ time.Duration, f *history.Fault) bool {
	f.Victims = nil
	f.Detail = fmt.Sprint("revision ", w.observer.revision)
	f.Cost.Sessions = false

	w.compactSeen()
	return true
}

// compactSeen removes all history that the observer has seen. It may be gone already.
func (w *world) compactSeen() {
	tryOnce(func(ctx context.Context) error {
		_, err := w.observer.Etcd().Compact(ctx, w.observer.revision)
		return err
	})
}
