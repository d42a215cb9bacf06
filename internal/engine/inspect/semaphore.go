package inspect

import (
	"context"
	"fmt"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/scan"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// SemaphoreInfo describes a semaphore at one revision. Its claims are abridged, as in [LockInfo].
type SemaphoreInfo struct {
	Name     string
	Limit    int          // how many claims can hold at once; 0 if none is stored, as for a semaphore that is not in use
	Holders  []keys.Claim // in order of arrival
	Waiters  []keys.Claim // in the order in which they will get a permit
	Revision int64        // of the store when this was read
}

// Semaphore returns who holds a semaphore's permits and who waits for one. It is
// not an error if the semaphore is not in use. A limit that is not valid is reported as 0.
func Semaphore(ctx context.Context, c *core.Core, name string) (SemaphoreInfo, error) {
	if err := fencing.CheckName(name); err != nil {
		return SemaphoreInfo{}, err
	}
	q, others, revision, err := readQueue(ctx, c, c.Space.Permits(name), c.Space.Limit(name))
	if err != nil {
		return SemaphoreInfo{}, fmt.Errorf("inspect semaphore %q: %w", name, err)
	}
	limit, _ := keys.ParseLimit(others[0].GetValue()) // a semaphore may have a limit but no queue
	return SemaphoreInfo{Name: name, Limit: limit, Holders: q.Holders, Waiters: q.Waiters, Revision: revision}, nil
}

// Semaphores returns the semaphores that have claims and whose names begin with prefix,
// sorted by name, all at one revision. A limit that is not valid is reported as 0.
func Semaphores(ctx context.Context, c *core.Core, prefix string) ([]SemaphoreInfo, error) {
	if err := fencing.CheckPrefix(prefix); err != nil {
		return nil, err
	}
	var list []SemaphoreInfo
	r := scan.Scanner{Prefix: c.Space.Semaphores() + prefix, Within: c.Space.SemaphoreRanges(prefix)}
	for q, err := range keys.Queues(c.Space, r.Keys(ctx, pages(c))) {
		if err != nil {
			return nil, fmt.Errorf("list semaphores: %w", err)
		}
		list = append(list, SemaphoreInfo{Name: q.Name, Limit: q.Limit, Holders: q.Holders, Waiters: q.Waiters, Revision: r.Revision})
	}
	return list, nil
}
