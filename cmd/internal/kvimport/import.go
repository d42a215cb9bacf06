package kvimport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// maxComparisons is how many batches are compared at once. Each may read up to 64 MiB of stored values.
const maxComparisons = 4

// Importer holds the settings of an import.
type Importer struct {
	Client    *client.Client
	Held      map[string]kv.KV // the locks that the caller holds, by name
	Overwrite bool             // replace the records that have another value
	Wait      time.Duration    // the timeout of each update, including the wait for its locks
}

// Result counts the records that an import has dealt with.
type Result struct {
	Created   int64 `json:"created"`
	Replaced  int64 `json:"replaced"`
	Unchanged int64 `json:"unchanged"`
}

// ConflictError means that records are stored with another value, and may not be overwritten.
type ConflictError struct {
	count int64
	first entry // the one that comes first in the input
}

func (e *ConflictError) Error() string {
	text := fmt.Sprintf("line %d: %v is stored with another value", e.first.line, e.first)
	switch e.count {
	case 1:
		return text
	case 2:
		return text + ", and so is 1 more"
	}
	return fmt.Sprintf("%s, and so are %d more", text, e.count-1)
}

func (e *ConflictError) add(record entry) {
	if e.count == 0 || record.line < e.first.line {
		e.first = record
	}
	e.count++
}

// BatchError means that a batch could not be read or written.
type BatchError struct {
	Line int64  // the line of the batch's first record
	Lock string // the lock of that record
	Err  error
}

func (e *BatchError) Error() string { return fmt.Sprintf("line %d: %v", e.Line, e.Err) }
func (e *BatchError) Unwrap() error { return e.Err }

// Plan is a list that has been compared with the store.
type Plan struct {
	Importer
	list    *List
	batches []batchPlan
}

// batchPlan has a bit for each lock of a batch, in order.
type batchPlan struct {
	differs uint32 // one of the lock's records has to be written
	inUse   uint32 // somebody held or wanted the lock
}

// Compare compares a list with the stored records, and writes nothing. Unless Overwrite is set, it returns a [*ConflictError]
// if a record has another value. It reports to progress how many records it has compared.
func (im Importer) Compare(ctx context.Context, list *List, progress func(done, total int64)) (*Plan, error) {
	var mu sync.Mutex // guards the variables below
	plan := &Plan{Importer: im, list: list}
	var conflict ConflictError
	var done int64

	err := list.forEachBatch(ctx, maxComparisons, func(number int, whole batch) error {
		locks := whole.locks()
		bit := func(lock string) uint32 { return 1 << slices.Index(locks, lock) }

		return splitIfRefused(whole, func(b batch) error {
			stored, claimed, err := kvstore.PeekMany(ctx, core.Of(im.Client), b.names())
			if err != nil {
				return err
			}

			mu.Lock()
			defer mu.Unlock()
			for len(plan.batches) <= number {
				plan.batches = append(plan.batches, batchPlan{})
			}
			for _, lock := range claimed {
				plan.batches[number].inUse |= bit(lock)
			}

			for i, e := range b {
				if stored[i].Found {
					value, err := list.value(e)
					if err != nil {
						return err
					}
					if bytes.Equal(value, stored[i].Value) {
						continue
					}
					conflict.add(e)
				}
				plan.batches[number].differs |= bit(e.Lock)
			}
			done += int64(len(b))
			progress(done, list.count)
			return nil
		})
	})

	switch {
	case err != nil:
		return nil, err
	case conflict.count > 0 && !im.Overwrite:
		return nil, &conflict
	}
	return plan, nil
}

// Write writes the records that differ, and reports to progress how many it has dealt with. If it fails, the result counts
// the writes that were acknowledged. It returns a [*ConflictError] if somebody has written another value since the comparison.
func (p *Plan) Write(ctx context.Context, progress func(done, total int64)) (Result, error) {
	var mu sync.Mutex
	var total Result
	count := func(r Result) {
		mu.Lock()
		defer mu.Unlock()
		total.Created += r.Created
		total.Replaced += r.Replaced
		total.Unchanged += r.Unchanged
		progress(total.Created+total.Replaced+total.Unchanged, p.list.count)
	}

	err := p.list.forEachBatch(ctx, maxBatches, func(number int, whole batch) error {
		updates := []batch{nil} // the first has the locks that are free
		for i, b := range whole.byLock() {
			switch plan := p.batches[number]; {
			case plan.differs&(1<<i) == 0:
				count(Result{Unchanged: int64(len(b))})
			case plan.inUse&(1<<i) != 0 || p.Held[b[0].Lock] != nil:
				updates = append(updates, b)
			default:
				updates[0] = append(updates[0], b...)
			}
		}

		for _, update := range updates {
			err := splitIfRefused(update, func(b batch) error {
				r, err := p.update(ctx, b)
				if err == nil {
					count(r)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	return total, err
}

// splitIfRefused calls do with b, unless b is empty. If the cluster refuses b for its size, each half may still fit. If it does
// so for a missing right, the halves show which lock is the cause.
func splitIfRefused(b batch, do func(batch) error) error {
	if len(b) == 0 {
		return nil
	}

	err := do(b)
	if err == nil {
		return nil
	}
	denied := errors.Is(err, rpctypes.ErrPermissionDenied) && len(b.locks()) > 1
	if !denied && (!errors.Is(err, rpctypes.ErrRequestTooLarge) || len(b) == 1) {
		return &BatchError{Line: b[0].line, Lock: b[0].Lock, Err: err}
	}

	half := len(b) / 2
	if parts := b.byLock(); len(parts) > 1 { // keep the records of each lock together
		half = len(slices.Concat(parts[:len(parts)/2]...))
	}
	if err := splitIfRefused(b[:half], do); err != nil {
		return err
	}
	return splitIfRefused(b[half:], do)
}

// update writes a batch in one commit. A lock that the caller holds must be the batch's only one.
func (p *Plan) update(ctx context.Context, b batch) (r Result, err error) {
	ctx, cancel := context.WithTimeout(ctx, p.Wait)
	defer cancel()

	apply := func(ctx context.Context, txOf func(lock string) kv.Tx) error {
		r = Result{}
		if err := kvstore.Prefetch(ctx, b.names()); err != nil {
			return err
		}
		for _, e := range b {
			tx := txOf(e.Lock)
			stored, err := tx.Get(e.Key)
			if err != nil {
				return err
			}
			if err := p.put(e, stored, stored != nil, &r, tx.Put); err != nil {
				return err
			}
		}
		return nil
	}

	if held := p.Held[b[0].Lock]; held != nil {
		err = held.Update(ctx, func(ctx context.Context, tx kv.Tx) error { return apply(ctx, func(string) kv.Tx { return tx }) })
		return r, err
	}

	err = p.Client.UpdateAll(ctx, b.locks(), func(ctx context.Context, txs kv.Txs) error { return apply(ctx, txs.Of) })
	if len(b) == 1 && errors.Is(err, rpctypes.ErrRequestTooLarge) {
		return p.putAsHolder(ctx, b[0])
	}
	return r, err
}

// putAsHolder writes one record under its lock. A holder's Put has fewer conditions than an update, so the very largest
// values fit only into that request.
func (p *Plan) putAsHolder(ctx context.Context, e entry) (r Result, err error) {
	err = p.Client.Do(ctx, e.Lock, func(ctx context.Context, l *client.Lock) error {
		stored, err := l.KV().Get(ctx, e.Key)
		if err != nil {
			return err
		}
		return p.put(e, stored.Value, stored.Found, &r, func(key string, value []byte) error {
			_, err := l.KV().Put(ctx, key, value)
			return err
		})
	})
	return r, err
}

// put decides what happens to a record, given what is stored. It counts the record in r, and calls write if it has to be written.
func (p *Plan) put(e entry, stored []byte, found bool, r *Result, write func(key string, value []byte) error) error {
	value, err := p.list.value(e)
	switch {
	case err != nil:
		return err
	case !found:
		r.Created++
	case bytes.Equal(stored, value):
		r.Unchanged++
		return nil
	case p.Overwrite:
		r.Replaced++
	default:
		return &ConflictError{count: 1, first: e}
	}
	return write(e.Key, value)
}
