// Package audit records administrative actions in the history: changes of users, roles and members,
// snapshots, alarms, and purges.
//
//	request ──▶ etcd ──▶ put keys.AuditKey ──Raft──▶ every member's recorder ──▶ an event of the kind "admin"
//
// Only the member that serves a request knows its user, and these actions leave no trace in the revisions from
// which the history is derived. So that member puts a description under one fixed key before it answers.
// Each put is a revision, which every recorder turns into an event. The record therefore outlives the member,
// needs no second log, and does not make the store grow. A member of an earlier version ignores the key, as
// it ignores every key that it does not know.
//
// Nobody can forge a record, because package admission refuses a client's put of the key, even root's.
// Deleting the key erases nothing, because the recorders read revisions. The recorder decides who may read
// the events. Descriptions are built from named fields, so a password cannot get into one.
//
// The action and its record are two entries in the Raft log. The record comes second, so that it does not
// report what was refused. It is lost if the member crashes in between, if the store is full, or if there is
// no quorum. The action is never refused for that reason, since it may be the one that repairs the cluster.
// The member also writes each action to its own log. Three records come before their actions:
//
//   - A member that removes itself cannot write afterwards, so it records the request.
//   - An alarm stops all writes, so a client's request to raise one is recorded first. Otherwise root could
//     raise one, act, and clear it without a trace.
//   - A purge is a series of ordinary deletes, which a member cannot distinguish from others. The command
//     therefore announces it, and the member checks that the user may delete all that it names. Deletes
//     by other tools are not recorded. Nothing shows that the deletes follow, so the announcements of
//     users other than root are limited in rate.
package audit

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/auth"
	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/keys"
)

// attempts is how often a record is proposed, for one election timeout each. That outlasts the election
// that follows the removal of a leader.
const attempts = 4

// Users other than root may together announce purgeBurst purges to a member at once, and then one per purgeInterval.
const (
	purgeBurst    = 20
	purgeInterval = time.Second
)

// Trail records the actions that one member serves. Its interceptors must come after those of package admission.
type Trail struct {
	node     *node.Node
	election time.Duration
	purges   *rate.Limiter
}

// New returns the trail of a node that need not have been started yet, given its election timeout.
func New(n *node.Node, election time.Duration) *Trail {
	return &Trail{node: n, election: election, purges: rate.NewLimiter(rate.Every(purgeInterval), purgeBurst)}
}

// Unary is the interceptor for calls.
func (t *Trail) Unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if _, ok := req.(*pb.RangeRequest); ok {
		if err := t.recordPurge(ctx); err != nil {
			return nil, err
		}
		return next(ctx, req)
	}
	action, detail := t.describe(req)
	if action == "" {
		return next(ctx, req)
	}
	user := admission.User(ctx)
	if errors.Is(t.node.Server.AuthStore().IsAdminPermitted(&user), auth.ErrPermissionDenied) {
		return nil, rpctypes.ErrGRPCPermissionDenied // as etcd would; such a caller must not cause a record
	}
	if remove, ok := req.(*pb.MemberRemoveRequest); ok && remove.ID == uint64(t.node.Server.MemberID()) {
		t.record(ctx, action, "asked "+t.member(remove.ID)+" to remove itself")
		return next(ctx, req)
	}
	if alarm, ok := req.(*pb.AlarmRequest); ok && alarm.Action == pb.AlarmRequest_ACTIVATE {
		t.record(ctx, action, detail)
		return next(ctx, req)
	}

	resp, err := next(ctx, req)
	if cleared, ok := resp.(*pb.AlarmResponse); ok && err == nil && len(cleared.Alarms) == 0 { // there was no such alarm
		return resp, nil
	}
	switch {
	case err == nil:
		t.record(ctx, action, detail)
	case ctx.Err() != nil, timedOut(err):
		t.record(ctx, action, "may have "+detail+" (the request was interrupted)")
	}
	return resp, err
}

// timedOut reports whether etcd has stopped waiting for a request that may still take effect.
func timedOut(err error) bool {
	return errors.Is(err, rpctypes.ErrGRPCTimeout) || errors.Is(err, rpctypes.ErrGRPCTimeoutDueToLeaderFail) ||
		errors.Is(err, rpctypes.ErrGRPCTimeoutDueToConnectionLost)
}

// Stream is the interceptor for streams. It records a snapshot of which the caller was sent any part.
func (t *Trail) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if info.FullMethod != pb.Maintenance_Snapshot_FullMethodName {
		return next(srv, ss)
	}
	source := t.member(uint64(t.node.Server.MemberID()))
	download := &observedStream{ServerStream: ss}
	err := next(srv, download)
	switch {
	case err == nil:
		t.record(ss.Context(), "snapshot", "downloaded a snapshot from "+source)
	case download.began:
		t.record(ss.Context(), "snapshot", "downloaded part of a snapshot from "+source)
	}
	return err
}

// observedStream notes whether anything was sent.
type observedStream struct {
	grpc.ServerStream
	began bool
}

func (s *observedStream) SendMsg(msg any) error {
	s.began = true
	return s.ServerStream.SendMsg(msg)
}

// record logs an action of the request's user, and stores it for the recorders, even if the caller has left.
func (t *Trail) record(ctx context.Context, action, detail string) {
	value := keys.AuditValue{ID: rand.Text(), User: admission.User(ctx).Username, Action: action, Detail: detail}
	log := t.node.Log.With(zap.String("user", value.User), zap.String("action", action), zap.String("detail", detail))
	if err := t.put(admission.AsUser(context.WithoutCancel(ctx), "root"), value.Encode()); err != nil {
		log.Warn("an administrative action may be missing from the history", zap.Error(err))
		return
	}
	log.Info("an administrative action was recorded")
}

// put stores a value under the audit key. A retry changes nothing if the key already has that value.
func (t *Trail) put(ctx context.Context, value []byte) (err error) {
	if !t.node.HasLeader() { // do not delay a backup during an outage
		return etcderrors.ErrNoLeader
	}
	key := []byte(keys.AuditKey)
	txn := &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: key, Target: pb.Compare_VALUE, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_Value{Value: value}}},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value}}}},
	}
	for range attempts {
		attempt, cancel := context.WithTimeout(ctx, t.election)
		for {
			_, err = t.node.Server.Txn(attempt, txn)
			if !errors.Is(err, auth.ErrAuthOldRevision) { // somebody's rights have changed while it was in flight
				break
			}
		}
		final := err == nil || errors.Is(err, etcderrors.ErrNoSpace) || errors.Is(err, etcderrors.ErrCorrupt) ||
			errors.Is(err, etcderrors.ErrStopped)
		if !final {
			<-attempt.Done() // Raft drops proposals at once during a change of leader
		}
		cancel()
		if final {
			break
		}
	}
	return err
}
