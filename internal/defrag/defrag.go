// Package defrag defragments the database of one member, for the members' own schedule and for
// an operator's command alike.
//
// A database never shrinks by itself: space that compaction frees is reused, but stays on disk.
// Defragmentation rewrites the database, and the member does not answer meanwhile. So only one
// member may do it at a time, and not while it leads.
//
// The lock that ensures this is a lease with a fixed ID, which only one caller can create. It
// needs no rights on keys, and expires if its holder dies.
package defrag

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// LeaseID is the ID of the lock's lease, "fencedef" in ASCII.
	LeaseID = 0x66656e6365646566

	// MaxDuration is the TTL of the lock. The largest database that etcd recommends, 8 GiB, takes
	// a minute or two.
	MaxDuration = 10 * time.Minute

	// Share is the part of a database that must be free, by default, for it to be defragmented.
	Share = 0.5

	// requestTimeout limits a grant or a revocation of the lease.
	requestTimeout = 5 * time.Second
)

// Job is the defragmentation of one member.
type Job struct {
	Leases     pb.LeaseClient
	Wait, Poll time.Duration // how long to wait for the lock, and how often to try
	EvenIfFull bool          // go on without the lock if the store has no room for it

	StepDown func(context.Context) error // moves leadership away, if the member leads
	Rewrite  func(context.Context) error // defragments it
}

// Run takes the lock, has the member step down and rewrite its database, and releases the lock.
func (j Job) Run(ctx context.Context) error {
	switch err := j.lock(ctx); {
	case err == nil:
		defer j.unlock(ctx)
	case errors.Is(err, rpctypes.ErrLeaseExist):
		return errors.New("another member is being defragmented; try again in a minute, or in ten after a crash")
	case errors.Is(err, rpctypes.ErrNoSpace) && j.EvenIfFull:
	default:
		return fmt.Errorf("acquire the defragmentation lock: %w", err)
	}
	if err := j.StepDown(ctx); err != nil {
		return err
	}
	return j.Rewrite(ctx)
}

func (j Job) lock(ctx context.Context) error {
	deadline := time.Now().Add(j.Wait)
	for {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		_, err := j.Leases.LeaseGrant(attempt, &pb.LeaseGrantRequest{ID: LeaseID, TTL: int64(MaxDuration / time.Second)})
		cancel()
		err = rpctypes.Error(err)
		if !errors.Is(err, rpctypes.ErrLeaseExist) || time.Now().After(deadline) || !wait.Sleep(ctx, j.Poll) {
			return err
		}
	}
}

// unlock works even if ctx has ended. If it fails, the lease expires.
func (j Job) unlock(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	_, _ = j.Leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: LeaseID})
}
