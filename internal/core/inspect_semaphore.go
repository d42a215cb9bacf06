package core

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/kvstore"
	"github.com/fencelock/fencelock/internal/queue"
)

// SemaphoreInfo describes a semaphore at one revision. Its claims are abridged, as in [LockInfo].
type SemaphoreInfo struct {
	Name     string
	Limit    int          // how many claims can hold at once; 0 if none is stored, as for a semaphore that is not in use
	Holders  []keys.Claim // in order of arrival; more than Limit only after that was lowered
	Waiters  []keys.Claim // in the order in which they will get a permit
	Revision int64        // of the store when this was read
}

// InspectSemaphore returns who holds a semaphore's permits and who waits for one. It is
// not an error if the semaphore is not in use. A limit that is not valid is reported as 0.
func (c *Core) InspectSemaphore(ctx context.Context, name string) (SemaphoreInfo, error) {
	if err := keys.CheckName(name); err != nil {
		return SemaphoreInfo{}, err
	}
	all, others, revision, err := c.readQueue(ctx, name, c.Space.Permits(name), c.Space.Limit(name), c.Space.LimitSet(name))
	if err != nil {
		return SemaphoreInfo{}, fmt.Errorf("inspect semaphore %q: %w", name, err)
	}
	last, err := c.Queue(name, keys.Permit).LastGranted(ctx, c.Conn, others[1])
	if err != nil {
		return SemaphoreInfo{}, fmt.Errorf("inspect semaphore %q: %w", name, err)
	}
	limit := 0
	if stored := others[0]; stored != nil {
		limit, _ = keys.ParseLimit(stored.Value) // an invalid one admits nobody
	}
	return semaphoreInfoOf(name, limit, last, all, revision), nil
}

// ListSemaphores returns the semaphores that have claims and whose names begin with prefix,
// sorted by name, all at one revision. A limit that is not valid is reported as 0.
func (c *Core) ListSemaphores(ctx context.Context, prefix string) ([]SemaphoreInfo, error) {
	if err := keys.CheckPrefix(prefix); err != nil {
		return nil, err
	}
	limits := map[string]int{}
	sets := map[string]*mvccpb.KeyValue{}
	taken := map[string][]keys.Claim{}
	r := kvstore.Scanner{Prefix: c.Space.Semaphores() + prefix, Within: c.Space.SemaphoreRanges(prefix)}
	for found, err := range r.Keys(ctx, c.get) {
		if err != nil {
			return nil, fmt.Errorf("list semaphores: %w", err)
		}
		switch key := c.Space.Parse(string(found.Key)); key.Type {
		case keys.LimitKey:
			limits[key.Name], _ = keys.ParseLimit(found.Value)
		case keys.LimitSetKey:
			sets[key.Name] = found
		case keys.PermitKey:
			taken[key.Name] = append(taken[key.Name], queue.DecodeAbridged(key.Name, found))
		}
	}
	var list []SemaphoreInfo
	for _, name := range slices.Sorted(maps.Keys(taken)) {
		last, err := c.Queue(name, keys.Permit).LastGranted(ctx, c.Conn, sets[name])
		if err != nil {
			return nil, fmt.Errorf("list semaphores: %w", err)
		}
		list = append(list, semaphoreInfoOf(name, limits[name], last, taken[name], r.Revision))
	}
	return list, nil
}

func semaphoreInfoOf(name string, limit int, lastGranted fencing.Token, all []keys.Claim, revision int64) SemaphoreInfo {
	keys.Sort(all)
	granted := 0
	for granted < len(all) && all[granted].Token <= lastGranted {
		granted++
	}
	holders, waiters := keys.Rule{Semaphore: true, Limit: max(limit, granted)}.Split(all)
	return SemaphoreInfo{Name: name, Limit: limit, Holders: holders, Waiters: waiters, Revision: revision}
}
