package inspect

import (
	"context"
	"fmt"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/scan"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Semaphore returns who holds a semaphore's permits and who waits for one. It is
// not an error if the semaphore is not in use. A limit that is not valid is reported as 0.
func Semaphore(ctx context.Context, c *core.Core, name string) (Queue, error) {
	if err := fencing.CheckName(name); err != nil {
		return Queue{}, err
	}

	q, others, revision, err := readQueue(ctx, c, c.Space.Permits(name), c.Space.Limit(name))
	if err != nil {
		return Queue{}, fmt.Errorf("inspect semaphore %q: %w", name, conn.ExplainDenial(err, name))
	}

	limit, _ := keys.ParseLimit(others[0].GetValue()) // a semaphore may have a limit but no queue
	q.Name = name
	q.Rule = keys.Rule{Semaphore: true, Permits: limit}
	return Queue{Queue: q, Revision: revision}, nil
}

// Semaphores returns the semaphores that have claims and whose names begin with prefix,
// sorted by name, all at one revision. A limit that is not valid is reported as 0.
func Semaphores(ctx context.Context, c *core.Core, prefix string) ([]Queue, error) {
	if err := fencing.CheckPrefix(prefix); err != nil {
		return nil, err
	}

	var list []Queue
	r := scan.Scanner{Prefix: c.Space.Semaphores() + prefix, Within: c.Space.SemaphoreRanges(prefix)}
	for q, err := range keys.Queues(c.Space, r.Keys(ctx, pages(c))) {
		if err != nil {
			return nil, fmt.Errorf("list semaphores: %w", conn.ExplainDenial(err, prefix))
		}
		list = append(list, Queue{Queue: q, Revision: r.Revision})
	}
	return list, nil
}
