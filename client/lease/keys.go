package lease

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// CheckKeys notices when another client deletes keys that are attached to the lease. It
// checks once per interval, until ctx ends. held returns the keys that must exist, each
// with a function to call if it does not. A single request returns all keys, so holding
// thousands of them is cheap.
func (k *Keeper) CheckKeys(ctx context.Context, etcd *clientv3.Client, members *outcome.Members, id clientv3.LeaseID, interval func() time.Duration, held func() map[string]func()) {
	for outcome.Pause(ctx, k.untilNext(interval())) {
		keys := held()
		if len(keys) == 0 {
			continue
		}
		state, err := outcome.Ask(ctx, members, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
			return etcd.TimeToLive(ctx, id, clientv3.WithAttachedKeys())
		})
		switch {
		case err != nil:
			continue
		case state.TTL < 0:
			k.RenewNow() // finds out that the lease is gone
			continue
		}
		there := make(map[string]bool, len(state.Keys))
		for _, key := range state.Keys {
			there[string(key)] = true
		}
		for key, gone := range keys {
			if !there[key] {
				gone()
			}
		}
	}
}
