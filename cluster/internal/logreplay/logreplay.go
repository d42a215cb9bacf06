// Package logreplay applies entries of a Raft log to a copy of a member's database.
//
// It uses etcd's own state machine, so each entry has the effect that it has on a member: a transaction whose
// comparison fails, or whose user lacks a right, changes nothing. But it starts no server and no Raft node. So it opens
// no port, dials no peer, expires no lease, and adds no entry of its own. Entries about the members and their versions are left
// out, because a restore removes all that.
//
// etcd's storage does not return errors such as a full disk. It logs them as fatal, partly in goroutines of its own
// and while it holds locks. [Apply] therefore works in another goroutine, and stops whichever goroutine logs such an
// error for good, so that the caller gets an error and can remove the copy. The memory of a failed replay is not freed.
package logreplay

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/pkg/v3/wait"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3alarm"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	"go.etcd.io/etcd/server/v3/etcdserver/cindex"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/protobuf/proto"
)

// Apply applies entries to the database at path, records the term and the index of the last one there, and returns the
// store's revision. There must be at least one entry. After an error, the caller must discard the database.
func Apply(ctx context.Context, path string, entries []*raftpb.Entry) (revision int64, _ error) {
	type result struct {
		revision int64
		err      error
	}
	done := make(chan result, 1)
	failed := make(failures, 1)
	log := zap.New(zapcore.NewNopCore(), zap.WithPanicHook(failed), zap.WithFatalHook(failed))

	go func() {
		defer func() {
			if p := recover(); p != nil {
				done <- result{err: fmt.Errorf("%v", p)}
			}
		}()
		revision, err := run(ctx, log, path, entries)
		done <- result{revision, err}
	}()

	select {
	case r := <-done:
		return r.revision, r.err
	case err := <-failed:
		return 0, err
	}
}

// failures receives the first error that etcd cannot survive.
type failures chan error

// OnWrite reports an entry of the log, and never returns.
func (f failures) OnWrite(entry *zapcore.CheckedEntry, fields []zapcore.Field) {
	err := errors.New(entry.Message)
	for _, field := range fields {
		if cause, ok := field.Interface.(error); ok {
			err = fmt.Errorf("%w: %w", err, cause)
		}
	}
	f <- err
	select {}
}

// run assembles the state machine in the order of etcdserver.NewServer, and feeds it the entries.
func run(ctx context.Context, log *zap.Logger, path string, entries []*raftpb.Entry) (revision int64, _ error) {
	cfg := backend.DefaultBackendConfig(log)
	cfg.Path = path
	cfg.UnsafeNoFsync = true // the copy is of no use after a crash
	db := backend.New(cfg)

	members := membership.NewCluster(log)
	leases := lease.NewLessor(log, db, members, lease.LessorConfig{CheckpointPersist: true})
	store := mvcc.NewStore(log, db, leases, mvcc.StoreConfig{})
	noTokens, err := auth.NewTokenProvider(log, "", nil, 0)
	if err != nil {
		return 0, err
	}
	users := auth.NewAuthStore(log, schema.NewAuthBackend(log, db), noTokens, 0)
	alarms, err := v3alarm.NewAlarmStore(log, schema.NewAlarmBackend(log, db))
	if err != nil {
		return 0, err
	}

	machine := apply.NewUberApplier(apply.ApplierOptions{
		Logger:          log,
		KV:              store,
		AlarmStore:      alarms,
		AuthStore:       users,
		Lessor:          leases,
		Cluster:         members,
		RaftStatus:      noServer{},
		SnapshotServer:  noServer{},
		ConsistentIndex: cindex.NewConsistentIndex(db),
		Backend:         db,
		// A member applies even the write that exceeds its quota. Only the alarm, which is in the log, refuses writes.
		QuotaBackendBytesCfg: -1,
	})
	noCallers := wait.New()
	for _, e := range entries {
		if ctx.Err() == nil && isForStore(e) {
			apply.Apply(log, e, machine, noCallers, membership.ApplyBoth)
		}
	}

	last := entries[len(entries)-1]
	tx := db.BatchTx()
	tx.LockOutsideApply()
	schema.UnsafeUpdateConsistentIndex(tx, last.GetIndex(), last.GetTerm())
	tx.Unlock()

	if len(alarms.Get(pb.AlarmType_CORRUPT)) > 0 {
		err = errors.New("the log says that the members' data differ, and this member may be the damaged one (alarm CORRUPT)")
	}
	revision = store.Rev()
	leases.Stop()
	return revision, errors.Join(ctx.Err(), err, store.Close(), users.Close(), db.Close())
}

// isForStore reports whether an entry is a request that may concern keys, leases, users or alarms.
func isForStore(e *raftpb.Entry) bool {
	if e.GetType() != raftpb.EntryNormal || len(e.Data) == 0 { // a new leader's first entry is empty
		return false
	}
	r := &pb.InternalRaftRequest{}
	_ = proto.Unmarshal(e.Data, r) // the state machine reports an entry that cannot be decoded
	return r.ClusterMemberAttrSet == nil && r.ClusterVersionSet == nil && r.DowngradeInfoSet == nil
}

// noServer stands in for the server, which the state machine needs only for its responses and for Raft's snapshots.
type noServer struct{}

func (noServer) MemberID() types.ID     { return 0 }
func (noServer) Leader() types.ID       { return 0 }
func (noServer) CommittedIndex() uint64 { return 0 }
func (noServer) AppliedIndex() uint64   { return 0 }
func (noServer) Term() uint64           { return 0 }
func (noServer) ForceSnapshot()         {}
