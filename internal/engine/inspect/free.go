package inspect

import (
	"context"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// maxQueueReads is how many queues one request reads. etcd allows 128 operations.
const maxQueueReads = 100

// FreeLocks returns the named locks that nobody holds or waits for, in the given order. The names must be
// valid. A lock may have been taken by the time FreeLocks returns.
func FreeLocks(ctx context.Context, c *core.Core, names []string) ([]string, error) {
	return core.WhileOpen(ctx, c, func(ctx context.Context) ([]string, error) { return freeLocks(ctx, c, names) })
}

// WaitForFreeLocks is like [FreeLocks], but waits until at least one of the locks is free. It returns none if its watch
// ends first. It does not join the queues, so it blocks nobody, and others may take a lock first.
func WaitForFreeLocks(ctx context.Context, c *core.Core, names []string) ([]string, error) {
	return core.WhileOpen(ctx, c, func(ctx context.Context) ([]string, error) { return nextFreeLocks(ctx, c, names) })
}

// maxWatchedQueues is the largest number of queues that are watched individually when a prefix watch is possible.
const maxWatchedQueues = 8

// nextFreeLocks waits until some of the locks are free. It returns none if its watch has ended.
//
// Each watch costs a round trip, so many queues share one watch on their common prefix, if the user may read that whole range.
func nextFreeLocks(ctx context.Context, c *core.Core, names []string) (free []string, _ error) {
	var queues []string
	for _, name := range names {
		queues = append(queues, c.Space.Queue(name))
	}

	watched := conn.Watched{
		Keys:    queues,
		Options: []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithFilterPut()},
		Poll:    queue.PollInterval,
	}
	if len(queues) > maxWatchedQueues {
		prefix := commonPrefix(queues)
		if c.Conn.CheckRead(ctx, keys.PrefixRange(prefix)) == nil {
			watched.Keys = []string{prefix}
			watched.Matters = func(key []byte) bool {
				claim := string(key)
				return slices.ContainsFunc(queues, func(q string) bool { return strings.HasPrefix(claim, q) })
			}
		}
	}

	err := c.Conn.WaitForChange(ctx, watched, func(int64) (found bool, err error) {
		// sim:reached pool: a caller with a permit watches the locks
		free, err = freeLocks(ctx, c, names)
		return len(free) > 0, err
	})
	return free, err
}

func commonPrefix(all []string) string {
	prefix := all[0]
	for _, s := range all {
		for !strings.HasPrefix(s, prefix) {
			prefix = prefix[:len(prefix)-1]
		}
	}
	return prefix
}

func freeLocks(ctx context.Context, c *core.Core, names []string) (free []string, _ error) {
	ctx, cancel := c.Conn.WithTimeout(ctx)
	defer cancel()
	if err := c.PendingWrites.Wait(ctx, names...); err != nil { // a lock that this client has released must not look taken
		return nil, c.Conn.NoEffectError(ctx, "wait for an earlier write", err)
	}

	for some := range slices.Chunk(names, maxQueueReads) {
		var reads []clientv3.Op
		for _, name := range some {
			reads = append(reads, clientv3.OpGet(c.Space.Queue(name), clientv3.WithPrefix(), clientv3.WithCountOnly()))
		}
		resp, err := c.Conn.Read(ctx, "read their queues", conn.Txn{Then: reads})
		if err != nil {
			return nil, err
		}

		for i, name := range some {
			if resp.Responses[i].GetResponseRange().Count == 0 {
				free = append(free, name)
			}
		}
	}
	return free, nil
}
