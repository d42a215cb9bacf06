//go:build sim

package main

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
)

// observer is the operator's client, whose links never fail. It follows the store's history.
type observer struct {
	*client.Client

	world *world
	space keys.Space
	store *history.Store

	live     map[string]liveClaim // the live claims, indexed by key
	seals    map[string]bool      // the keys of seals and their marks
	revision int64                // the revision of the last event
	log      *history.Writer      // records the operator's breaks
}

// liveClaim is a claim that has not ended.
type liveClaim struct {
	history.Claim
	key    string
	permit bool
	index  int // the claim's index in store.Claims
}

func newObserver(w *world) *observer {
	c, err := client.New(client.Config{Endpoints: w.endpoints(), Owner: "operator"})
	if err != nil {
		w.abort("observer: %v", err)
	}

	space, _ := keys.NewSpace("") // the default is valid
	o := &observer{Client: c, world: w, store: &w.store, space: space, live: map[string]liveClaim{}, seals: map[string]bool{}}
	o.revision = tokenFloor

	w.histories = append(w.histories, "operator.history")
	if o.log, err = history.Create("operator.history", "operator"); err != nil {
		w.abort("observer: %v", err)
	}
	o.log.Revision = w.revision

	go o.follow()
	return o
}

// follow records every change. No fault compacts revisions that the observer has not seen yet.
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
		if run, err := keys.ParseRun(kv.Value); name == keys.RunKey && err == nil {
			stored := history.StoredRun{Lock: parsed.Name, Token: int64(run.Token), Revision: kv.ModRevision}
			stored.Succeeded = run.Outcome == keys.Succeeded
			o.store.Runs = append(o.store.Runs, stored)
			o.world.note(parsed.Name, "revision %d records the run with token %d as %s", kv.ModRevision, run.Token, run.Outcome)
		}
		if id := traffic.IdentityOf(name, kv.Value); id != "" {
			o.store.Writes = append(o.store.Writes, history.Stored{Lock: parsed.Name, Key: name, Value: id, Revision: kv.ModRevision})
			o.world.note(parsed.Name, "revision %d applies %s", kv.ModRevision, id)
		}

	case parsed.Type == keys.FenceKey:
		// sim:reached sweep: a fence is removed; if deleted
		fence := history.Fence{Lock: parsed.Name, Revision: kv.ModRevision}
		if value := keys.FenceValue(kv.Value); !deleted {
			fence.Token, fence.Closed = int64(value.Token()), value.IsClosed()
		}
		o.store.Fences = append(o.store.Fences, fence)

	case parsed.Type == keys.SealKey && deleted:
		delete(o.seals, key)
	case parsed.Type == keys.SealKey:
		o.seals[key] = true

	case parsed.Type != keys.ClaimKey && parsed.Type != keys.PermitKey:
	case deleted:
		claim := &o.store.Claims[o.live[key].index]
		claim.Ended, claim.Until = kv.ModRevision, history.Now()
		delete(o.live, key)
		o.world.note(claim.Lock, "revision %d deletes claim %d", kv.ModRevision, claim.Token)

	case kv.CreateRevision == kv.ModRevision:
		value := keys.DecodeClaim(kv.Value)
		claim := history.Claim{
			Lock:    parsed.Name,
			Owner:   value.Owner,
			Shared:  value.Mode == keys.Shared || parsed.Type == keys.PermitKey,
			Hold:    value.Kind == keys.KindHold || value.Request > 0,
			NoLease: kv.Lease == 0,
			Token:   kv.CreateRevision,
			Lease:   kv.Lease,
			From:    history.Now(),
			Until:   history.Never,
		}

		o.live[key] = liveClaim{
			Claim:  claim,
			key:    key,
			permit: parsed.Type == keys.PermitKey,
			index:  len(o.store.Claims),
		}
		o.store.Claims = append(o.store.Claims, claim)
		o.world.note(claim.Lock, "claim %d of %s (%s), lease %x", claim.Token, cmp.Or(claim.Owner, "another tool"), value.Mode, kv.Lease)
	}
}

// liveClaims returns the claims that have not ended, the oldest first.
func (o *observer) liveClaims() []liveClaim {
	return slices.SortedFunc(maps.Values(o.live), func(a, b liveClaim) int { return cmp.Compare(a.index, b.index) })
}

func (o *observer) isLive(c liveClaim) bool { return o.store.Claims[c.index].Ended == 0 }

// sessionSeals returns, for each session, the prefix of its seals. It leaves out holds, whose seals
// have no number, and remote sessions.
func (o *observer) sessionSeals() (prefixes []string) {
	for key := range o.seals {
		at, rest, _ := strings.Cut(key, "/@seal/")
		if lease, _, numbered := strings.Cut(rest, "/"); numbered && !strings.HasSuffix(at, "/sessions") {
			prefixes = append(prefixes, at+"/@seal/"+lease+"/")
		}
	}
	slices.Sort(prefixes)
	return slices.Compact(prefixes)
}

// finalFacts waits until all leases and claims have ended, or should have, and returns the state of the cluster.
func (o *observer) finalFacts() (facts history.Facts) {
	ctx := context.Background() // a run that does not end is aborted
	check := func(err error) {
		if err != nil {
			o.world.abort("observer: %v", err)
		}
	}

	// A connection that was cut may still deliver a request for a lease, two minutes later at most. A late duplicate of
	// a request for a hold puts a claim, too, and may do so just after the leases were counted.
	var last *clientv3.PutResponse
	for deadline := time.Now().Add(3 * time.Minute); ; time.Sleep(time.Second) {
		leases, err := o.Etcd().Leases(ctx)
		if err != nil && time.Now().Before(deadline) { // the last fault may still cause an election
			continue
		}
		check(err)

		facts.Leases = 0
		for _, l := range leases.Leases {
			// The lease of a break's record is meant to last for an hour. No workload uses that TTL.
			if state, err := o.Etcd().TimeToLive(ctx, l.ID); err != nil || state.GrantedTTL != int64(keys.BreakTTL.Seconds()) {
				facts.Leases++
			}
		}

		last, err = o.Etcd().Put(ctx, o.space.String()+"end", "")
		if err != nil && time.Now().Before(deadline) {
			continue
		}
		check(err)
		for o.revision < last.Header.Revision {
			time.Sleep(100 * time.Millisecond)
		}

		if (facts.Leases == 0 && len(o.live) == 0) || time.Now().After(deadline) {
			break
		}
	}

	for key := range o.live {
		facts.Claims = append(facts.Claims, key)
	}

	// A hash covers the history since the last compaction, and a delayed compaction may arrive between two members' hashes.
	for range 10 {
		facts.Members = nil
		compacted := map[int64]bool{}
		for _, m := range o.world.members {
			for m.member.Revision() < last.Header.Revision {
				time.Sleep(100 * time.Millisecond)
			}
			hash, err := o.Etcd().HashKV(ctx, m.client, last.Header.Revision)
			check(err)
			compacted[hash.CompactRevision] = true
			facts.Members = append(facts.Members, history.MemberFacts{Name: string(m.name), Hash: hash.Hash, Revision: hash.HashRevision})
		}

		if len(compacted) == 1 {
			break
		}
		time.Sleep(time.Second)
	}
	return facts
}
