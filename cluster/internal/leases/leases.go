// Package leases makes etcd's leases keep their promises when the leader changes.
//
// A leader decides by its own clock how much of a lease is left, and when it expires. That holds only in
// the leader's term. But etcd proposes it like any write, and Raft forwards the proposals of a former
// leader to its successor, which may have renewed the lease since. So a member takes over three jobs:
//
//   - [Checkpointer] records the time that holds have left, so that they do not start over.
//   - [TakeOverRevocation] keeps a former leader from revoking leases, and paces revocations.
//   - [Renewals] keeps a former leader from renewing them, and a renewal from waiting for other work.
//
// For this, the package needs some unexported fields of etcd, which package etcdinternals provides.
//
// # Why a renewal is safe
//
// A holder considers its lock valid for less than the TTL, counted from when it sent its last acknowledged renewal. No
// leader may therefore expire the lease within a TTL of that renewal's arrival. Renewals bypass Raft, so only the leader
// that answers a renewal knows about it, and that leader may have been replaced without noticing.
//
// That requires all members to agree on the TTL, whatever their settings. So the member that gets the request for a lease
// fixes its TTL ([RaiseShortTTLs]), and no member changes it when it applies the grant, restarts or loads a snapshot.
//
// To rule out a successor, the leader polls the voters for their Raft terms, which they have in memory
// ([node.Node.LeadsIn]). A follower decides nothing: it forwards the renewal. A poll confirms the leader if it meets
// five conditions:
//
//  1. A majority of the voters is in the leader's term. A member raises its term before it votes, and a later leader
//     needs the vote of one of them. So any later leader is elected after the poll began.
//  2. The member that asks is the leader of that term, and has no change of members in its backlog. Only then is its
//     list of voters sure to be within one change of its successor's, so that their majorities overlap.
//  3. The leader has applied an entry of its own term, and so all that its predecessors have committed. Otherwise its
//     list of voters could be outdated too, and it could renew a lease whose revocation is waiting to be applied.
//  4. The poll began at most half an election timeout before the renewal arrived, and at most half a second. A new leader
//     gives each lease its TTL plus a whole election timeout, and no renewal there takes that extra time away. This leaves
//     the other half for clocks that run at different rates. Members' election timeouts may differ, since none is below a second.
//  5. As far as the leader knows, it is still in the term that the poll asked about. Conditions 2 and 3 say nothing
//     about a later one.
//
// If the poll fails, the leader tries a linearizable read. That takes the place of the first three conditions, because Raft
// itself has a majority confirm the term, and the read returns only when all committed entries have been applied. The last two
// still apply. The read waits for the syncs of two logs and for the backlog, which on slow disks takes longer than a holder has.
//
// A renewal can still wait for one commit of the database at the member that gets it, and for one at the leader, because
// etcd lets nobody read during a commit.
//
// The argument leaves out three things:
//
//   - If a lease has a checkpoint, a new leader gives it only the time in that checkpoint. So the renewals of such a
//     lease do wait for the log; see checkpoint.go.
//   - A revocation that somebody has asked for ends a lease early. Until the leader has applied it, it may still renew
//     the lease. The fenced key-value store refuses the holder's writes from the start.
//   - Likewise, a member checks a renewal against the rights that it has applied so far.
package leases

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/cluster/internal/node"
)

// Keys returns the keys that are attached to a lease, as far as this member knows.
func Keys(server *etcdserver.EtcdServer, id int64) []string {
	if l := etcdinternals.Lessor(server).Lookup(lease.LeaseID(id)); l != nil {
		return l.Keys()
	}
	return nil
}

// KeyCount returns how many keys are attached to a lease, as far as this member knows.
func KeyCount(server *etcdserver.EtcdServer, id int64) int {
	if l := etcdinternals.Lessor(server).Lookup(lease.LeaseID(id)); l != nil {
		return etcdinternals.KeyCount(l)
	}
	return 0
}

// OfKey returns the ID of the lease that a key is attached to, or 0.
func OfKey(server *etcdserver.EtcdServer, key []byte) int64 {
	return int64(etcdinternals.Lessor(server).GetLease(lease.LeaseItem{Key: string(key)}))
}

// TimeToLive returns a lease's remaining and granted TTL in seconds, or zeros if there is no such
// lease. Only the leader knows the remaining time; other members return the full TTL.
func TimeToLive(server *etcdserver.EtcdServer, id int64) (left, ttl int64) {
	l := etcdinternals.Lessor(server).Lookup(lease.LeaseID(id))
	if l == nil {
		return 0, 0
	}
	return min(int64(l.Remaining().Seconds()), l.TTL()), l.TTL()
}

// leadingTerm returns the term in which the member leads, or 0.
//
// The order of the two reads matters. Server.Term is the term of the last applied entry, and etcd notes a new leader
// before it applies any entry of that leader's term. So if the member is the leader at the second read, either it has
// led in the term from the first, or it has been elected in a later one. That case is harmless, because Raft then drops
// whatever is proposed in the earlier term.
func leadingTerm(server *etcdserver.EtcdServer) uint64 {
	term := server.Term()
	if server.Leader() != server.MemberID() {
		return 0
	}
	return term
}

// proposeInTerm hands requests to Raft, which appends them in this term, or drops them silently. A term of 0 means any
// term. Any other term must come from leadingTerm, because a follower panics when it has to forward a proposal that
// carries its current term.
func proposeInTerm(ctx context.Context, server *etcdserver.EtcdServer, term uint64, requests ...*pb.InternalRaftRequest) error {
	self := uint64(server.MemberID())
	proposal := &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: &self, To: &self, Term: &term}
	for _, r := range requests {
		data, err := proto.Marshal(r)
		if err != nil {
			return err
		}
		proposal.Entries = append(proposal.Entries, &raftpb.Entry{Data: data})
	}
	return server.Process(ctx, proposal)
}

// Propose hands requests to Raft in one proposal, which a follower passes on to the leader. It waits while there is
// no leader. After an error, none of them has been proposed. Otherwise they may still be dropped silently.
func Propose(ctx context.Context, server *etcdserver.EtcdServer, requests ...*pb.InternalRaftRequest) error {
	return proposeInTerm(ctx, server, 0, requests...)
}

// Apply appends a request to the Raft log through any member, and returns the result of applying it locally.
// If the proposal is lost, Apply returns when ctx ends.
func Apply(ctx context.Context, server *etcdserver.EtcdServer, request *pb.InternalRaftRequest) (proto.Message, error) {
	id := server.NextRequestID()
	request.Header = &pb.RequestHeader{ID: id}
	results := etcdinternals.Results(server)
	applied := results.Register(id)
	defer results.Trigger(id, nil) // unregisters

	if err := Propose(ctx, server, request); err != nil {
		return nil, err
	}

	select {
	case outcome := <-applied:
		result := outcome.(*apply.Result)
		return result.Resp, result.Err
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-server.StoppingNotify():
		return nil, node.ErrStopping
	}
}
