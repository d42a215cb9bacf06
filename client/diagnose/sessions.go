package diagnose

import (
	"context"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
)

// Session is the state of a claim's session in the cluster.
type Session struct {
	State string `json:"session,omitempty"`          // one of the states below; empty: not requested
	Left  int64  `json:"ttl_left_seconds,omitempty"` // until it ends, if it is not renewed
	TTL   int64  `json:"ttl_seconds,omitempty"`
}

// The states of a session.
const (
	Alive   = "alive"
	Ended   = "ended"
	None    = "none"    // a claim without a lease
	Unknown = "unknown" // no answer
)

const (
	askedWaiters  = 50
	askedTogether = 16              // how many sessions are requested at the same time
	sessionTime   = 2 * time.Second // for all of them
)

// Sessions returns the sessions of the holders and of the first waiters, by lease.
func Sessions(ctx context.Context, c *client.Client, holders, waiters []client.Claim) map[int64]Session {
	ctx, cancel := context.WithTimeout(ctx, sessionTime)
	defer cancel()
	found := map[int64]Session{}
	var mu sync.Mutex
	var work sync.WaitGroup
	free := make(chan struct{}, askedTogether)
	for _, claim := range slices.Concat(holders, waiters[:min(len(waiters), askedWaiters)]) {
		mu.Lock()
		_, asked := found[claim.Lease]
		if !asked {
			found[claim.Lease] = Session{State: Unknown}
		}
		mu.Unlock()
		if asked || ctx.Err() != nil {
			continue
		}
		free <- struct{}{}
		work.Go(func() {
			defer func() { <-free }()
			state := session(ctx, c.Etcd(), claim.Lease)
			mu.Lock()
			defer mu.Unlock()
			found[claim.Lease] = state
		})
	}
	work.Wait()
	return found
}

func session(ctx context.Context, etcd *clientv3.Client, lease int64) Session {
	if lease == 0 {
		return Session{State: None}
	}
	resp, err := etcd.TimeToLive(ctx, clientv3.LeaseID(lease))
	switch {
	case err != nil:
		return Session{State: Unknown}
	case resp.TTL < 0:
		return Session{State: Ended}
	}
	return Session{State: Alive, Left: resp.TTL, TTL: resp.GrantedTTL}
}
