// Package upkeep makes room in a store, asking the members as any client would. It measures
// and purges locks by prefix, defragments the members one by one, the leader last, and
// clears the alarm of a full store.
package upkeep

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/members"
)

const (
	// askWait limits requests that take milliseconds, so that a member that hangs
	// does not hang this too.
	askWait = 10 * time.Second

	// defragWait is for one member. The largest database that etcd recommends,
	// 8 GiB, takes a minute or two.
	defragWait = cluster.DefragTTL * time.Second

	// room is the share of the quota that must be free before an alarm is cleared;
	// with less it would soon be raised again.
	room = 0.1
)

// Defragmented is what became of one member.
type Defragmented struct {
	members.State       // as it was before
	After         int64 // bytes of its database now
	Took          time.Duration
	Skipped       bool // there was not enough to gain
}

// Defragment goes through the members, the leader last and after it has handed
// leadership over. It skips those of whose database less than the share least is
// free. done is called after each member.
func Defragment(ctx context.Context, etcd *clientv3.Client, least float64, done func(Defragmented)) error {
	states, err := survey(ctx, etcd)
	if err != nil {
		return err
	}
	if err := takeTurn(ctx, etcd); err != nil {
		return err
	}
	defer endTurn(etcd)
	for _, m := range states {
		result := Defragmented{State: m, After: m.DBSize, Skipped: true}
		if float64(m.DBSize-m.DBInUse) >= least*float64(m.DBSize) {
			if result, err = defragment(ctx, etcd, m); err != nil {
				return fmt.Errorf("defragment member %s: %w", m, err)
			}
		}
		done(result)
	}
	return nil
}

// defragment returns when the member answers again.
func defragment(ctx context.Context, etcd *clientv3.Client, m members.State) (Defragmented, error) {
	states, err := survey(ctx, etcd)
	if err != nil {
		return Defragmented{}, err
	}
	if to, leads := members.Successor(states, m.ID); leads {
		moving, cancel := context.WithTimeout(ctx, askWait)
		defer cancel()
		if err := members.MoveLeader(moving, etcd, m, to); err != nil {
			return Defragmented{}, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, defragWait)
	defer cancel()
	began := time.Now()
	if _, err := etcd.Defragment(ctx, m.Endpoint); err != nil {
		return Defragmented{}, err
	}
	after, err := etcd.Status(ctx, m.Endpoint)
	if err != nil {
		return Defragmented{}, err
	}
	return Defragmented{State: m, After: after.DbSize, Took: time.Since(began)}, nil
}

// survey asks every member, and returns the leader last. All must answer.
func survey(ctx context.Context, etcd *clientv3.Client) ([]members.State, error) {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	list, err := members.Read(ctx, etcd)
	if err != nil {
		return nil, fmt.Errorf("list the members: %w", err)
	}
	states := members.Survey(ctx, etcd, list)
	for _, s := range states {
		if !s.Reachable {
			return nil, fmt.Errorf("member %s does not answer; start it or remove it, then try again", s)
		}
	}
	slices.SortStableFunc(states, func(a, b members.State) int {
		switch {
		case a.Leader:
			return 1
		case b.Leader:
			return -1
		}
		return 0
	})
	return states, nil
}

// takeTurn keeps members from defragmenting themselves at the same time. A full store
// has no room for the lease that stands for the turn, nor for theirs.
func takeTurn(ctx context.Context, etcd *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	_, err := leases(etcd).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: cluster.DefragLease, TTL: cluster.DefragTTL})
	switch err := rpctypes.Error(err); {
	case errors.Is(err, rpctypes.ErrLeaseExist):
		return errors.New("a member is already being defragmented; try again in a minute, or in ten after a crash")
	case errors.Is(err, rpctypes.ErrNoSpace):
		return nil
	case err != nil:
		return fmt.Errorf("acquire the defragmentation lock: %w", err)
	}
	return nil
}

// endTurn does not need the caller's context. If it fails, the lease expires.
func endTurn(etcd *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), askWait)
	defer cancel()
	_, _ = leases(etcd).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: cluster.DefragLease})
}

func leases(etcd *clientv3.Client) pb.LeaseClient { return pb.NewLeaseClient(etcd.ActiveConnection()) }

// ErrCorrupt: clearing the alarm would hide that members disagree.
var ErrCorrupt = errors.New(`members have different data, and clearing the alarm would only hide it; replace the member that "fencelock alarm list" names`)

// Clear makes room in a full store and ends its alarms: compact, defragment, disarm.
// The alarms stay if that does not make enough room.
func Clear(ctx context.Context, etcd *clientv3.Client, done func(Defragmented)) error {
	alarms, err := Alarms(ctx, etcd)
	if err != nil || len(alarms) == 0 {
		return err
	}
	if slices.ContainsFunc(alarms, func(a *pb.AlarmMember) bool { return a.Alarm != pb.AlarmType_NOSPACE }) {
		return ErrCorrupt
	}
	if err := compact(ctx, etcd); err != nil {
		return err
	}
	if err := Defragment(ctx, etcd, 0, done); err != nil {
		return err
	}
	states, err := survey(ctx, etcd)
	if err != nil {
		return err
	}
	for _, m := range states {
		if m.Quota > 0 && float64(m.DBSize) > (1-room)*float64(m.Quota) {
			return fmt.Errorf("the alarm stays: after compaction and defragmentation member %s still needs %d of %d bytes; "+
				`find what fills it with "fencelock store usage" and delete that with "fencelock store purge", `+
				"or restart the members with a larger --quota, then try again", m, m.DBSize, m.Quota)
		}
	}
	if alarms, err = Alarms(ctx, etcd); err != nil { // every member raises its own, some a little later
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	for _, a := range alarms {
		if _, err := etcd.AlarmDisarm(ctx, (*clientv3.AlarmMember)(a)); err != nil {
			return fmt.Errorf("clear the alarm of member %x: %w", a.MemberID, err)
		}
	}
	return nil
}

// Alarms lists what members have raised.
func Alarms(ctx context.Context, etcd *clientv3.Client) ([]*pb.AlarmMember, error) {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	resp, err := etcd.AlarmList(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the alarms: %w", err)
	}
	return resp.Alarms, nil
}

// compact drops all history, and waits until the space is free.
func compact(ctx context.Context, etcd *clientv3.Client) error {
	states, err := survey(ctx, etcd)
	if err != nil {
		return err
	}
	var revision int64
	for _, m := range states {
		revision = max(revision, m.Revision)
	}
	ctx, cancel := context.WithTimeout(ctx, defragWait)
	defer cancel()
	_, err = etcd.Compact(ctx, revision, clientv3.WithCompactPhysical())
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return fmt.Errorf("compact: %w", err)
	}
	return nil
}
