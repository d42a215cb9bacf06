package kvimport

import (
	"context"
	"iter"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// At most maxBatches batches are in flight, and their values have at most maxBytesInFlight.
const (
	maxBatches       = 64
	maxBytesInFlight = 4 << 20
)

// batch is the sorted entries that one update can write.
type batch []entry

func (b batch) size() (bytes int64) {
	for _, e := range b {
		bytes += e.size
	}
	return bytes
}

func (b batch) names() (names []kvstore.RecordName) {
	for _, e := range b {
		names = append(names, e.RecordName)
	}
	return names
}

func (b batch) locks() (locks []string) {
	for _, e := range b {
		locks = append(locks, e.Lock)
	}
	return slices.Compact(locks)
}

// byLock splits b into the entries of each lock.
func (b batch) byLock() (parts []batch) {
	for len(b) > 0 {
		n := 1
		for n < len(b) && b[n].Lock == b[0].Lock {
			n++
		}
		parts, b = append(parts, b[:n:n]), b[n:]
	}
	return parts
}

// batches yields the list in batches, the same ones each time. It splits a lock's records only if they do not fit into one
// batch, so those of a small lock are written atomically. If it fails, it yields the error and stops.
func (l *List) batches() iter.Seq2[batch, error] {
	return func(yield func(batch, error) bool) {
		var b batch
		var size int64
		var locks, lastLock int // how many locks b has, and the index of the last one's first entry
		for e, err := range l.sorted() {
			if err != nil {
				yield(nil, err)
				return
			}

			if len(b) == 0 || e.Lock != b[len(b)-1].Lock {
				locks++
				lastLock = len(b)
			}
			for len(b) > 0 && (locks > kv.MaxUpdateLocks || len(b) == kv.MaxChanges || size+e.size > kvstore.MaxCommitBytes) {
				end := lastLock
				if end == 0 { // a single lock fills the batch
					end = len(b)
				}
				if !yield(b[:end], nil) {
					return
				}
				b = slices.Clone(b[end:])
				size, locks, lastLock = b.size(), 1, 0
			}
			b = append(b, e)
			size += e.size
		}

		if len(b) > 0 {
			yield(b, nil)
		}
	}
}

// forEachBatch calls do with each batch and its number, for up to width batches at once. Batches that share a lock take turns,
// because their updates would conflict. After an error, it starts no more calls, waits for the others, and returns that error.
// It does not cancel them, since that would leave their outcomes unknown.
func (l *List) forEachBatch(ctx context.Context, width int64, do func(number int, b batch) error) error {
	starting, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	var running sync.WaitGroup
	room := semaphore.NewWeighted(maxBytesInFlight)
	var lastLock string
	var lastDone chan struct{}
	number := 0
	for b, err := range l.batches() {
		if err != nil {
			stop(err)
			break
		}
		weight := min(max(b.size(), maxBytesInFlight/width), maxBytesInFlight)
		if room.Acquire(starting, weight) != nil {
			break
		}

		n, previous, done := number, lastDone, make(chan struct{})
		mustWait := b[0].Lock == lastLock
		number++
		lastLock, lastDone = b[len(b)-1].Lock, done
		running.Go(func() {
			defer room.Release(weight)
			defer close(done)
			if mustWait {
				<-previous
			}
			if starting.Err() != nil {
				return
			}
			if err := do(n, b); err != nil {
				stop(err)
			}
		})
	}

	running.Wait()
	return context.Cause(starting)
}
