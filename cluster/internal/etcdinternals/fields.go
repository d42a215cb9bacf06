package etcdinternals

import (
	"fmt"
	"net"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"

	"go.etcd.io/etcd/pkg/v3/wait"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/lease/leasepb"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/raft/v3"
)

// Lessor returns the server's leases.
func Lessor(server *etcdserver.EtcdServer) lease.Lessor {
	return *unexported[lease.Lessor](server, "lessor")
}

// Results returns the registry through which the server delivers the results of applied requests, keyed by request ID.
func Results(server *etcdserver.EtcdServer) wait.Wait {
	return *unexported[wait.Wait](server, "w")
}

// Raft returns the server's Raft node.
func Raft(server *etcdserver.EtcdServer) raft.Node {
	return *unexported[raft.Node](server, "r.Node")
}

// RaftLog returns the part of the Raft log that is in memory.
func RaftLog(server *etcdserver.EtcdServer) *raft.MemoryStorage {
	return *unexported[*raft.MemoryStorage](server, "r.raftStorage")
}

// SnapshotsInFlight returns how many copies of the database are being sent to followers, or were within the last 30 s.
func SnapshotsInFlight(server *etcdserver.EtcdServer) int64 {
	return unexported[atomic.Int64](server, "inflightSnapshots").Load()
}

// RequestSnapshot does what EtcdServer.ForceSnapshot does: the apply loop takes a snapshot at the end of its next round.
//
// No lock guards the flag, and there is no way to run code in that loop. The race is harmless, so it is hidden from the
// detector: Go's memory model lets the loop read only true or false, and the loop clears the flag only to take a snapshot.
//
//go:norace
func RequestSnapshot(server *etcdserver.EtcdServer) {
	*unexported[bool](server, "forceDiskSnapshot") = true
}

// DivertExpired makes the lessor send expired leases to a new channel, which it returns. The server must be ready:
// by then it has fetched the original channel, and never learns of the new one.
func DivertExpired(lessor lease.Lessor) <-chan []*lease.Lease {
	expired := make(chan []*lease.Lease, cap(lessor.ExpiredLeasesC()))
	mu := unexported[sync.RWMutex](lessor, "mu")
	mu.Lock()
	defer mu.Unlock()
	*unexported[chan []*lease.Lease](lessor, "expiredC") = expired
	return expired
}

// RevokeWithoutCommit lets a revocation wait for the database's next commit, like any other write. It lasts until the
// member installs a snapshot, and may be called again at any time.
//
// etcd commits after each deletion, because its read buffer cannot hide a key. So a revoked lease can now be read from the
// database until that commit. etcd reads the leases only from a database that it has just opened, and any other reader
// must look them up in the lessor.
func RevokeWithoutCommit(lessor lease.Lessor) {
	mu := unexported[sync.RWMutex](lessor, "mu")
	mu.Lock()
	defer mu.Unlock()

	b := unexported[backend.Backend](lessor, "b")
	if _, wrapped := (*b).(leaseBackend); !wrapped {
		*b = leaseBackend{*b}
	}
}

// leaseBackend is the database as the lessor sees it after RevokeWithoutCommit.
type leaseBackend struct{ backend.Backend }

func (b leaseBackend) BatchTx() backend.BatchTx { return leaseTx{b.Backend.BatchTx()} }

type leaseTx struct{ backend.BatchTx }

// UnsafeDelete deletes a key, without counting it among the deletions that force the transaction to commit.
func (tx leaseTx) UnsafeDelete(bucket backend.Bucket, key []byte) {
	tx.BatchTx.UnsafeDelete(bucket, key)
	*unexported[int](tx.BatchTx, "pendingDeleteOperations")--
}

// KeepGrantedTTLs keeps the server from raising TTLs to its own minimum when it applies a grant or installs a snapshot.
// It also undoes that for the leases that were loaded at the start. The server must not have applied any entry yet.
func KeepGrantedTTLs(server *etcdserver.EtcdServer) {
	lessor := Lessor(server)
	*unexported[int64](lessor, "minLeaseTTL") = 0

	for _, granted := range storedLeases(server) {
		*unexported[int64](lessor.Lookup(lease.LeaseID(granted.ID)), "ttl") = granted.TTL
	}
}

func storedLeases(server *etcdserver.EtcdServer) []*leasepb.Lease {
	tx := server.Backend().ReadTx()
	tx.RLock()
	defer tx.RUnlock()
	return schema.MustUnsafeGetAllLeases(tx)
}

// HasCheckpoint reports whether the remaining time of a lease has been recorded since its last renewal.
func HasCheckpoint(lessor lease.Lessor, l *lease.Lease) bool {
	mu := unexported[sync.RWMutex](lessor, "mu")
	mu.RLock()
	defer mu.RUnlock()
	return *unexported[int64](l, "remainingTTL") != 0
}

// KeyCount returns len(l.Keys()) without copying the keys.
func KeyCount(l *lease.Lease) int {
	mu := unexported[sync.RWMutex](l, "mu")
	mu.RLock()
	defer mu.RUnlock()
	return len(*unexported[map[lease.LeaseItem]struct{}](l, "itemSet"))
}

// WrapListener puts a wrapper underneath one of etcd's listeners for clients, which must not be in use yet. It does
// nothing to a Unix socket, or on Windows: there etcd sets no limit on connections, so its listener has no inner one to wrap.
func WrapListener(l net.Listener, wrap func(net.Listener) net.Listener) {
	if l.Addr().Network() == "tcp" && reflect.TypeOf(l).Elem().Name() == "limitListener" {
		inner := unexported[net.Listener](l, "Listener")
		*inner = wrap(*inner)
	}
}

// unexported returns the address of a field of the struct that owner points to. The path has dots between the names of
// nested fields. It panics if there is no such field of type T.
func unexported[T any](owner any, path string) *T {
	whole := reflect.ValueOf(owner).Elem()
	key := fieldPath{whole.Type(), path}
	index, known := fieldIndexes.Load(key)
	if !known {
		index, _ = fieldIndexes.LoadOrStore(key, key.index())
	}

	field := whole.FieldByIndex(index.([]int))
	if want := reflect.TypeFor[T](); field.Type() != want {
		panic(fmt.Sprintf("etcd's field %v.%s has the type %v, want %v", key.owner, path, field.Type(), want))
	}
	return (*T)(unsafe.Pointer(field.UnsafeAddr()))
}

// fieldIndexes caches the index of each fieldPath. Every write accesses some fields, and looking them up by name is slow.
var fieldIndexes sync.Map

type fieldPath struct {
	owner reflect.Type
	path  string
}

// index returns the argument for reflect.Value.FieldByIndex.
func (p fieldPath) index() (index []int) {
	within := p.owner
	for name := range strings.SplitSeq(p.path, ".") {
		field, ok := within.FieldByName(name)
		if !ok {
			panic(fmt.Sprintf("etcd has no field %v.%s", p.owner, p.path))
		}
		index = append(index, field.Index...)
		within = field.Type
	}
	return index
}
