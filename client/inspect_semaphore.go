package client

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/fencelock/fencelock/client/internal/queue"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv"
)

// SemaphoreInfo describes a semaphore at one revision. Its claims are abridged, as in [LockInfo].
type SemaphoreInfo struct {
	Name     string
	Limit    int     // how many claims can hold at once; 0 if none is stored, as for a semaphore that is not in use
	Holders  []Claim // at most Limit, in order of arrival
	Waiters  []Claim // in the order in which they will get a permit
	Revision int64   // of the store when this was read
}

// InspectSemaphore returns who holds a semaphore's permits and who waits for one. It is
// not an error if the semaphore is not in use.
func (c *Client) InspectSemaphore(ctx context.Context, name string) (SemaphoreInfo, error) {
	if err := keys.CheckName(name); err != nil {
		return SemaphoreInfo{}, err
	}
	all, others, revision, err := c.readQueue(ctx, name, c.space.Permits(name), c.space.Limit(name))
	if err != nil {
		return SemaphoreInfo{}, fmt.Errorf("inspect semaphore %q: %w", name, err)
	}
	limit := 0
	if stored := others[0]; stored != nil {
		limit, err = keys.ParseLimit(stored.Value)
	}
	info := semaphoreInfoOf(name, limit, all, revision)
	if err != nil {
		return info, fmt.Errorf("inspect semaphore %q: %w", name, err)
	}
	return info, nil
}

// ListSemaphores returns the semaphores that have claims and whose names begin with prefix,
// sorted by name, all at one revision. A limit that is not valid is reported as 0.
func (c *Client) ListSemaphores(ctx context.Context, prefix string) ([]SemaphoreInfo, error) {
	if err := keys.CheckPrefix(prefix); err != nil {
		return nil, err
	}
	limits, taken := map[string]int{}, map[string][]Claim{}
	r := kv.Scanner{Prefix: c.space.Semaphores() + prefix, Within: c.space.SemaphoreRanges(prefix)}
	for found, err := range r.Keys(ctx, c.get) {
		if err != nil {
			return nil, fmt.Errorf("list semaphores: %w", err)
		}
		switch name, isLimit, ok := c.space.SemaphoreOf(string(found.Key)); {
		case !ok:
		case isLimit:
			limits[name], _ = keys.ParseLimit(found.Value)
		default:
			taken[name] = append(taken[name], queue.DecodeAbridged(name, found))
		}
	}
	var list []SemaphoreInfo
	for _, name := range slices.Sorted(maps.Keys(taken)) {
		list = append(list, semaphoreInfoOf(name, limits[name], taken[name], r.Revision))
	}
	return list, nil
}

func semaphoreInfoOf(name string, limit int, all []Claim, revision int64) SemaphoreInfo {
	keys.Sort(all)
	holders, waiters := keys.Rule{Semaphore: true, Limit: limit}.Split(all)
	return SemaphoreInfo{Name: name, Limit: limit, Holders: holders, Waiters: waiters, Revision: revision}
}
