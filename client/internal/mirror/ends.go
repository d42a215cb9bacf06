package mirror

import (
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/queue"
)

const (
	endsPerRead = 100 // etcd allows 128 operations in a transaction
	sealReads   = 16  // a member allows that many ranges over one key in a transaction
	maxSealKeys = 200 // a seal, and one key for each write of a transaction
)

// sealChange identifies what happened to one session's seal at one revision.
type sealChange struct {
	seal     string
	revision int64
}

// sealsIn returns what events have done to seals.
func (m *Mirror) sealsIn(changes []*clientv3.Event) keys.SealChanges {
	seals := keys.SealChanges{}
	for _, e := range changes {
		seals.Note(m.space, string(e.Kv.Key), e.Kv.ModRevision, e.Type == clientv3.EventTypePut)
	}
	return seals
}

// explainEnds changes events from Released or Withdrawn to Lost or Broken, if that is how
// their claims have ended. [keys.SealChanges] has the rule.
//
// Usually the watch has shown the seal, too, and seen answers without a request. Otherwise
// the history is read, for many claims at a time. After a gap, it is unknown at which revision
// claims ended, and none counts as broken by its seal.
//
// Claims of other etcd clients have no seal. They were broken
// if the fence was closed above them, and lost if the lease is gone.
func (m *Mirror) explainEnds(ctx context.Context, events []Event, seen keys.SealChanges, gap bool) {
	var unknown []*Event
	for i := range events {
		e := &events[i]
		if e.Kind != Released && e.Kind != Withdrawn {
			continue
		}
		switch put, deleted := seen.Of(m.space, e.Claim, e.Revision); {
		case deleted:
			e.Kind = Lost
		case !put:
			unknown = append(unknown, e)
		}
	}
	for _, ends := range m.batches(unknown) {
		err := m.readEnds(ctx, ends, gap)
		if err == nil || errors.Is(err, fencing.ErrUnavailable) || ctx.Err() != nil {
			continue
		}
		// The cluster refuses all reads if the user may not read one seal, or one revision is
		// compacted. For those claims, assume the most common end.
		bySeal := map[string][]*Event{}
		for _, e := range ends {
			bySeal[e.Claim.Seal] = append(bySeal[e.Claim.Seal], e)
		}
		for _, some := range bySeal {
			if len(some) < len(ends) {
				_ = m.readEnds(ctx, some, gap)
			}
		}
	}
}

// evidence identifies the read that explains an end. The claims that a session ends together share one.
func (m *Mirror) evidence(e *Event) sealChange {
	if e.Claim.Seal == "" {
		return sealChange{m.space.Fence(e.Claim.Lock), e.Revision}
	}
	return sealChange{m.space.Seal(e.Claim.Seal, e.Claim.Lease), e.Revision}
}

// batches divides ends into those that one transaction can explain.
func (m *Mirror) batches(ends []*Event) (all [][]*Event) {
	reads, perSeal := map[sealChange]bool{}, map[string]int{}
	start := 0
	for i, e := range ends {
		read := m.evidence(e)
		if reads[read] {
			continue
		}
		if len(reads) == endsPerRead || perSeal[read.seal] == sealReads {
			all, start = append(all, ends[start:i]), i
			clear(reads)
			clear(perSeal)
		}
		reads[read] = true
		perSeal[read.seal]++
	}
	if start < len(ends) {
		all = append(all, ends[start:])
	}
	return all
}

// readEnds explains ends from the store's history, with one transaction.
func (m *Mirror) readEnds(ctx context.Context, ends []*Event, gap bool) error {
	var reads []clientv3.Op
	index := map[sealChange]int{}
	for _, e := range ends {
		if _, known := index[m.evidence(e)]; known {
			continue
		}
		index[m.evidence(e)] = len(reads)
		read := clientv3.OpGet(m.space.Fence(e.Claim.Lock), clientv3.WithRev(e.Revision))
		switch {
		case e.Claim.Request > 0: // a detached session's seal is one key, with many below it
			read = clientv3.OpGet(m.space.Seal(e.Claim.Seal, e.Claim.Lease), clientv3.WithRev(e.Revision), clientv3.WithKeysOnly())
		case e.Claim.Seal != "":
			read = clientv3.OpGet(m.space.Seal(e.Claim.Seal, e.Claim.Lease),
				clientv3.WithPrefix(), clientv3.WithRev(e.Revision), clientv3.WithKeysOnly(), clientv3.WithLimit(maxSealKeys))
		}
		reads = append(reads, read)
	}
	resp, err := conn.Call(ctx, m.conn, "read how claims ended", func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return m.conn.Etcd.Txn(ctx).Then(reads...).Commit()
	})
	if err != nil {
		return err
	}
	leaseGone := map[int64]bool{0: false}
	for _, e := range ends {
		found := queue.Found(resp.Responses[index[m.evidence(e)]])
		switch {
		case e.Claim.Seal == "" && len(found) > 0 && keys.FenceValue(found[0].Value) == keys.Closed(e.Claim.Token):
			e.Kind = Broken
		case e.Claim.Seal == "":
			if _, asked := leaseGone[e.Claim.Lease]; !asked {
				leaseGone[e.Claim.Lease] = m.leaseGone(ctx, e.Claim.Lease)
			}
			if leaseGone[e.Claim.Lease] {
				e.Kind = Lost
			}
		case len(found) == 0:
			e.Kind = Lost
		case !gap && !slices.ContainsFunc(found, func(seal *mvccpb.KeyValue) bool { return seal.ModRevision == e.Revision }):
			e.Kind = Broken
		}
	}
	return nil
}

// leaseGone reports whether the cluster says that a lease has ended.
func (m *Mirror) leaseGone(ctx context.Context, lease int64) bool {
	state, err := conn.Call(ctx, m.conn, "read a lease", func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return m.conn.Etcd.TimeToLive(ctx, clientv3.LeaseID(lease))
	})
	return err == nil && state.TTL < 0
}
