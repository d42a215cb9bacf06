package diagnose

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// LeaseStatus is the state of a claim's session in the cluster.
type LeaseStatus struct {
	State string `json:"session,omitempty" enum:"alive,ended,none,unknown" doc:"The state of the lease. Absent if it was not queried."`
	Left  int64  `json:"ttl_left_seconds,omitempty" doc:"Seconds until the claim expires, unless it is renewed."`
	TTL   int64  `json:"ttl_seconds,omitempty" doc:"The TTL of the claim's lease."`
}

// The states of a session.
const (
	Alive   = "alive"
	Ended   = "ended"
	None    = "none"    // the claim has no lease
	Unknown = "unknown" // the cluster did not answer
)

// Unchecked reports whether nothing is known about the session.
func (s LeaseStatus) Unchecked() bool { return s.State == "" || s.State == Unknown }

const (
	maxWaiterSessions = 50
	parallelQueries   = 16
	sessionsTimeout   = 2 * time.Second // the total time allowed for all queries
)

// Sessions returns the sessions of the holders and of the first 50 waiters, by lease.
func Sessions(ctx context.Context, c *core.Core, holders, waiters []keys.Claim) map[int64]LeaseStatus {
	var leases []int64
	for _, claims := range [][]keys.Claim{holders, waiters[:min(len(waiters), maxWaiterSessions)]} {
		for _, claim := range claims {
			leases = append(leases, claim.Lease)
		}
	}
	return Leases(ctx, c, leases)
}

// Leases returns the sessions that have the given leases. It asks for each lease once, beginning with the first.
func Leases(ctx context.Context, c *core.Core, all []int64) map[int64]LeaseStatus {
	ctx, cancel := context.WithTimeout(ctx, sessionsTimeout)
	defer cancel()

	sessions := map[int64]LeaseStatus{}
	var leases []int64
	for _, lease := range all {
		if _, seen := sessions[lease]; !seen {
			sessions[lease] = LeaseStatus{}
			leases = append(leases, lease)
		}
	}

	results := make([]LeaseStatus, len(leases))
	var queries errgroup.Group
	queries.SetLimit(parallelQueries)
	for i, lease := range leases {
		queries.Go(func() error {
			results[i] = querySession(c.Conn.Outgoing(ctx), c.Conn.Etcd, lease)
			return nil
		})
	}
	_ = queries.Wait() // a failed query yields the state Unknown, not an error

	for i, lease := range leases {
		sessions[lease] = results[i]
	}
	return sessions
}

func querySession(ctx context.Context, etcd *clientv3.Client, lease int64) LeaseStatus {
	if lease == 0 {
		return LeaseStatus{State: None}
	}
	if ctx.Err() != nil {
		return LeaseStatus{State: Unknown}
	}

	resp, err := etcd.TimeToLive(ctx, clientv3.LeaseID(lease))
	switch {
	case err != nil:
		return LeaseStatus{State: Unknown}
	case resp.TTL < 0:
		return LeaseStatus{State: Ended}
	}
	return LeaseStatus{State: Alive, Left: resp.TTL, TTL: resp.GrantedTTL}
}
