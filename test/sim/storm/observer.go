//go:build sim

package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/test/chaos/history"
	"github.com/fencelock/fencelock/test/chaos/traffic"
)

// observer is the operator's client, whose links never fail. It follows the store's history.
type observer struct {
	*client.Client
	world    *world
	space    keys.Space
	store    *history.Store
	live     map[string]int // the index in store.Claims, by key
	revision int64          // of the last event
}

func newObserver(w *world) *observer {
	c, err := client.New(client.Config{Endpoints: w.endpoints(), Owner: "operator"})
	if err != nil {
		w.abort("observer: %v", err)
	}
	space, _ := keys.NewSpace("") // the default is valid
	o := &observer{Client: c, world: w, store: &w.store, space: space, live: map[string]int{}}
	go o.follow()
	return o
}

// follow records every change. No fault compacts beyond what it has seen.
func (o *observer) follow() {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second) // its member may be cut off
		for resp := range o.Etcd().Watch(ctx, o.space.String(), clientv3.WithPrefix(), clientv3.WithRev(o.revision+1)) {
			if resp.CompactRevision != 0 {
				o.world.abort("the observer has missed the revisions from %d to %d", o.revision+1, resp.CompactRevision)
			}
			for _, e := range resp.Events {
				o.record(e.Type == mvccpb.Event_DELETE, e.Kv)
			}
		}
		cancel()
		time.Sleep(10 * time.Millisecond)
	}
}

func (o *observer) record(deleted bool, kv *mvccpb.KeyValue) {
	o.revision = kv.ModRevision
	key := string(kv.Key)
	switch parsed := o.space.Parse(key); {
	case parsed.Type == keys.RecordKey && !deleted:
		name := strings.TrimPrefix(key, o.space.Records(parsed.Name))
		if id := traffic.IdentityOf(name, kv.Value); id != "" {
			o.store.Writes = append(o.store.Writes, history.Stored{Lock: parsed.Name, Key: name, Value: id, Revision: kv.ModRevision})
			o.world.note(parsed.Name, "revision %d applies %s", kv.ModRevision, id)
		}
	case parsed.Type != keys.ClaimKey:
	case deleted:
		claim := &o.store.Claims[o.live[key]]
		claim.Ended, claim.Until = kv.ModRevision, history.Now()
		delete(o.live, key)
		o.world.note(claim.Lock, "revision %d deletes claim %d", kv.ModRevision, claim.Token)
	case kv.CreateRevision == kv.ModRevision:
		value := keys.DecodeClaim(kv.Value)
		o.live[key] = len(o.store.Claims)
		claim := history.Claim{
			Lock:   parsed.Name,
			Owner:  value.Owner,
			Shared: value.Mode == keys.SharedMode,
			Hold:   value.Kind == keys.KindHold,
			Token:  kv.CreateRevision,
			From:   history.Now(),
			Until:  history.Never,
		}
		o.store.Claims = append(o.store.Claims, claim)
		o.world.note(claim.Lock, "claim %d of %s (%s), lease %x", claim.Token, claim.Owner, value.Mode, kv.Lease)
	}
}

// liveClaims returns the claims that have not ended, the oldest first.
func (o *observer) liveClaims() []history.Claim {
	return slices.DeleteFunc(slices.Clone(o.store.Claims), func(c history.Claim) bool { return c.Ended != 0 })
}

// finalFacts waits until all leases have ended, or should have, and returns the state of the cluster.
func (o *observer) finalFacts() (facts history.Facts) {
	ctx := context.Background() // a run that does not end is aborted
	check := func(err error) {
		if err != nil {
			o.world.abort("observer: %v", err)
		}
	}
	// A connection that was cut may still deliver a request for a lease, two minutes later at most.
	for deadline := time.Now().Add(3 * time.Minute); ; time.Sleep(time.Second) {
		leases, err := o.Etcd().Leases(ctx)
		check(err)
		facts.Leases = len(leases.Leases)
		if facts.Leases == 0 || time.Now().After(deadline) {
			break
		}
	}

	last, err := o.Etcd().Put(ctx, o.space.String()+"end", "")
	check(err)
	for o.revision < last.Header.Revision {
		time.Sleep(100 * time.Millisecond)
	}
	for key := range o.live {
		facts.Claims = append(facts.Claims, key)
	}
	for _, m := range o.world.members {
		for m.member.Revision() < last.Header.Revision {
			time.Sleep(100 * time.Millisecond)
		}
		hash, err := o.Etcd().HashKV(ctx, m.client, last.Header.Revision)
		check(err)
		facts.Members = append(facts.Members, history.MemberFacts{Name: string(m.name), Hash: hash.Hash, Revision: hash.HashRevision})
	}
	return facts
}
