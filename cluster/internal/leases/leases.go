// Package leases makes etcd's leases keep their promises when the leader changes.
//
// A leader decides by its own clock that a lease has run down or out. Such a decision holds only in
// the leader's term. But etcd proposes it like any write, and Raft forwards the proposals of a former
// leader to its successor, which may have renewed the lease since. So a member takes over three jobs:
//
//   - [Checkpointer] records the time that holds have left, so that they do not start over.
//   - [TakeOverRevocation] keeps a former leader from revoking leases, and paces revocations.
//   - [Renewals] keeps a former leader from renewing them, and one renewal from holding up others.
//
// For this, the package reaches into unexported fields of etcd.
package leases

import (
	"context"
	"reflect"
	"sync"
	"unsafe"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdwait "go.etcd.io/etcd/pkg/v3/wait"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/cluster/internal/node"
)

// unexported returns the address of a field of the struct that owner points to. If another version
// of etcd has no such field of type T, it panics, and so does every test that starts a member.
func unexported[T any](owner any, name string) *T {
	whole := reflect.ValueOf(owner).Elem()
	key := fieldName{whole.Type(), name}
	index, known := fieldIndexes.Load(key)
	if !known {
		described, _ := whole.Type().FieldByName(name)
		index, _ = fieldIndexes.LoadOrStore(key, described.Index)
	}
	field := whole.FieldByIndex(index.([]int))
	return reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Interface().(*T)
}

// fieldIndexes has the index of each fieldName. Every write looks at some fields, and searching for them by name is slow.
var fieldIndexes sync.Map

type fieldName struct {
	owner reflect.Type
	name  string
}

func lessorOf(server *etcdserver.EtcdServer) lease.Lessor {
	return *unexported[lease.Lessor](server, "lessor")
}

// resultsOf returns where the server delivers the results of applied requests, by their IDs.
func resultsOf(server *etcdserver.EtcdServer) etcdwait.Wait {
	return *unexported[etcdwait.Wait](server, "w")
}

// Keys returns the keys that are attached to a lease, as far as this member knows.
func Keys(server *etcdserver.EtcdServer, id int64) []string {
	if l := lessorOf(server).Lookup(lease.LeaseID(id)); l != nil {
		return l.Keys()
	}
	return nil
}

// KeyCount returns how many keys are attached to a lease, as far as this member knows.
func KeyCount(server *etcdserver.EtcdServer, id int64) int {
	if l := lessorOf(server).Lookup(lease.LeaseID(id)); l != nil {
		return keyCount(l)
	}
	return 0
}

// keyCount returns len(l.Keys()) without copying the keys.
func keyCount(l *lease.Lease) int {
	mu := unexported[sync.RWMutex](l, "mu")
	mu.RLock()
	defer mu.RUnlock()
	return len(*unexported[map[lease.LeaseItem]struct{}](l, "itemSet"))
}

// OfKey returns the ID of the lease that a key is attached to, or 0.
func OfKey(server *etcdserver.EtcdServer, key []byte) int64 {
	return int64(lessorOf(server).GetLease(lease.LeaseItem{Key: string(key)}))
}

// TimeToLive returns the seconds that a lease has left, and those that it was granted; 0 and 0 if there is no
// such lease. Only the leader knows the former: other members return the whole TTL.
func TimeToLive(server *etcdserver.EtcdServer, id int64) (left, ttl int64) {
	l := lessorOf(server).Lookup(lease.LeaseID(id))
	if l == nil {
		return 0, 0
	}
	return min(int64(l.Remaining().Seconds()), l.TTL()), l.TTL()
}

// leadingTerm returns the term in which the member leads, or 0.
//
// Server.Term is the term of the last applied entry, and etcd notes a new leader before it applies
// any entry of that leader's term. So, read in this order, either the member has led in the term, or
// Raft is in a later one and drops what is proposed in it.
func leadingTerm(server *etcdserver.EtcdServer) uint64 {
	term := server.Term()
	if server.Leader() != server.MemberID() {
		return 0
	}
	return term
}

// proposeInTerm hands requests to Raft, which appends them in this term, or drops them silently.
// The term must be 0, or come from leadingTerm: a follower panics at a proposal of its own term.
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

// Apply appends a request to the Raft log through any member, and returns what this member got when it applied it.
// If the proposal is lost, Apply returns when ctx ends.
func Apply(ctx context.Context, server *etcdserver.EtcdServer, request *pb.InternalRaftRequest) (proto.Message, error) {
	id := server.NextRequestID()
	request.Header = &pb.RequestHeader{ID: id}
	results := resultsOf(server)
	applied := results.Register(id)
	defer results.Trigger(id, nil) // unregisters

	// Raft passes a proposal without a term on to the leader.
	if err := proposeInTerm(ctx, server, 0, request); err != nil {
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
