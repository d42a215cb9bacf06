package members

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// State is a member with its own status.
type State struct {
	Member
	Reachable bool // if false, the fields below are not set
	Endpoint  string
	Leader    bool
	Revision  int64  // of its own data
	Index     uint64 // of the last Raft log entry that it has applied
	DBSize    int64  // bytes on disk
	DBInUse   int64  // bytes in use
	Quota     int64  // maximum size of the database, in bytes
	Version   string
	Errors    []string
}

// Survey queries the status of all members, at their own addresses and at the client's
// endpoints, until all have answered or failed, or ctx ends.
func Survey(ctx context.Context, etcd *clientv3.Client, list List) []State {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	states := make([]State, len(list.Members))
	for i, m := range list.Members {
		states[i].Member = m
	}
	left := len(states)
	for a := range answers(ctx, etcd, addressesOf(etcd, list)) {
		for i, s := range states {
			if s.ID == a.status.Header.MemberId && list.Cluster == a.status.Header.ClusterId && !s.Reachable {
				states[i] = stateOf(s.Member, a)
				left--
			}
		}
		if left == 0 {
			cancel() // the remaining addresses are dead or belong to members that have answered
		}
	}
	return states
}

// leaderWait is the timeout for finding the leader, which normally answers within
// milliseconds.
const leaderWait = 2 * time.Second

// leader returns the leader's endpoint.
func leader(ctx context.Context, etcd *clientv3.Client) (endpoint string, found bool) {
	ctx, cancel := context.WithTimeout(ctx, leaderWait)
	defer cancel()
	list, err := Read(ctx, etcd, clientv3.WithSerializable())
	if err != nil {
		return "", false
	}
	for a := range answers(ctx, etcd, addressesOf(etcd, list)) {
		if a.status.Leader == a.status.Header.MemberId && list.Cluster == a.status.Header.ClusterId {
			endpoint, found = a.endpoint, true
			cancel() // the other answers are not needed
		}
	}
	return endpoint, found
}

func addressesOf(etcd *clientv3.Client, list List) []string {
	addresses := slices.Clone(etcd.Endpoints())
	for _, m := range list.Members {
		addresses = append(addresses, m.Clients...)
	}
	slices.Sort(addresses)
	return slices.Compact(addresses)
}

type answer struct {
	endpoint string
	status   *clientv3.StatusResponse
}

// answers queries all endpoints. The channel is closed when there are no more answers.
func answers(ctx context.Context, etcd *clientv3.Client, endpoints []string) <-chan answer {
	all := make(chan answer)
	var asking sync.WaitGroup
	for _, endpoint := range endpoints {
		asking.Go(func() {
			if resp, err := Status(ctx, etcd, endpoint); err == nil {
				all <- answer{endpoint, resp}
			}
		})
	}
	go func() {
		asking.Wait()
		close(all)
	}()
	return all
}

// Status returns the status of one endpoint. Unlike etcd.Status, it fails as soon as the
// connection does.
func Status(ctx context.Context, etcd *clientv3.Client, endpoint string) (*clientv3.StatusResponse, error) {
	conn, err := etcd.Dial(endpoint)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	resp, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}, grpc.WaitForReady(false))
	return (*clientv3.StatusResponse)(resp), clientv3.ContextError(ctx, err)
}

func stateOf(m Member, a answer) State {
	return State{
		Member:    m,
		Reachable: true,
		Endpoint:  a.endpoint,
		Leader:    a.status.Leader == m.ID,
		Revision:  a.status.Header.Revision,
		Index:     a.status.RaftAppliedIndex,
		DBSize:    a.status.DbSize,
		DBInUse:   a.status.DbSizeInUse,
		Quota:     a.status.DbSizeQuota,
		Version:   a.status.Version,
		Errors:    a.status.Errors,
	}
}

// CheckRemove returns an error if the remaining members would not have a quorum.
func CheckRemove(states []State, id uint64) error {
	var rest, alive []Member
	for _, s := range states {
		if s.ID == id && s.Learner {
			return nil // learners do not count
		}
		if s.ID == id || s.Learner {
			continue
		}
		rest = append(rest, s.Member)
		if s.Reachable {
			alive = append(alive, s.Member)
		}
	}
	majority := len(rest)/2 + 1
	switch {
	case len(rest) == 0:
		return errors.New("it is the last member; to shut the cluster down for good, stop the member and delete its data directory")
	case len(alive) < majority:
		return fmt.Errorf("the cluster would lose its quorum: %d would be left (%s), %d must answer, and %d do (%s); restart the others, or remove the dead ones first",
			len(rest), names(rest), majority, len(alive), names(alive))
	}
	return nil
}

// Successor returns the voter that should become the leader before the current one is
// removed. It returns false if there is none, or if id is not the leader.
func Successor(states []State, id uint64) (State, bool) {
	var best State
	leads := false
	for _, s := range states {
		switch {
		case s.ID == id:
			leads = s.Leader
		case s.Reachable && !s.Learner && s.Index >= best.Index:
			best = s
		}
	}
	return best, leads && best.ID != 0
}

// MoveLeader transfers leadership to another member, and returns when that member is the
// leader. The request has to be sent to the current leader.
func MoveLeader(ctx context.Context, etcd *clientv3.Client, leader, to State) error {
	conn, err := etcd.Dial(leader.Endpoint)
	if err != nil {
		return fmt.Errorf("move leadership from %s: %w", leader, err)
	}
	defer conn.Close()
	_, err = pb.NewMaintenanceClient(conn).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: to.ID})
	for err == nil {
		if s, asked := etcd.Status(ctx, to.Endpoint); asked == nil && s.Leader == to.ID {
			return nil
		}
		if !outcome.Pause(ctx, 50*time.Millisecond) {
			err = ctx.Err()
		}
	}
	return fmt.Errorf("move leadership from %s to %s: %w", leader, to, err)
}
