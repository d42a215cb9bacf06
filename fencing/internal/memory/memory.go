// Package memory tracks what each holder in this process has seen, to detect when a resource reverts to an earlier state.
//
// A failover, an eviction, a restore or a delete can roll a fence back together with its data, and the
// result looks like any valid state. Only the holder knows that something is missing. So a fence stores a
// [Position], which advances with each write, and the process remembers the last position that each
// holder has seen at each fence. Unless the fence is at or ahead of that position, the holder gets
// [fencing.ErrFenceLost] from then on. The next holder has no history, and starts from the current state.
//
// The state is process-wide, so that it also protects a holder that reopens its resource for each
// operation. There is one blind spot: a loss goes unnoticed if writes with the same token, from another
// process or already in flight, restore the count before the holder's next operation. The state is also
// bounded: a holder may be forgotten once [Holders] others have been admitted since its last operation.
package memory

import (
	"fmt"
	"sync"

	"github.com/fencelock/fencelock/fencing"
)

// Position records the progress of a fence's current holder. The zero Position means that there is no fence.
type Position struct {
	Token  fencing.Token
	Origin uint64 // a random number, chosen when the fence was raised to Token
	Count  uint64 // rises with each write

	// Stamp identifies the data, for resources whose data can revert independently of the fence. It changes only when Count does.
	Stamp string
}

// follows reports whether p is equal to or ahead of earlier.
func (p Position) follows(earlier Position) bool {
	return p == earlier || (p.Token == earlier.Token && p.Origin == earlier.Origin && p.Count > earlier.Count)
}

// Holder is the holder of a sequencer at one fence.
type Holder struct {
	Place     string // distinguishes the fence from all others that the process uses
	Sequencer fencing.Sequencer
}

type past struct {
	seen Position
	lost bool
}

var (
	mu    sync.Mutex
	pasts = Recent[Holder, past]{Size: Holders}
)

// Recall returns the last position that h has seen, or an error if h is known to have lost data. Call it
// before reading the fence, because h's concurrent operations may advance the position in the meantime.
func (h Holder) Recall() (Position, error) {
	mu.Lock()
	defer mu.Unlock()
	known := pasts.Get(h)
	if known.lost {
		return Position{}, h.lostError()
	}
	return known.seen, nil
}

// Check returns the error of [Holder.Lose] if the position that h has found is behind the recalled one.
func (h Holder) Check(recalled, found Position) error {
	if recalled == (Position{}) || found.follows(recalled) {
		return nil
	}
	return h.Lose()
}

// Remember records a position at which the fence has admitted h. Answers may arrive in any order.
func (h Holder) Remember(p Position) {
	mu.Lock()
	defer mu.Unlock()

	known := pasts.Get(h)
	switch {
	case known.seen == Position{} || p.follows(known.seen):
		known.seen = p
	case !known.seen.follows(p): // the fence has gone back between two operations that overlapped
		known.lost = true
	}
	pasts.Set(h, known)
}

// Lose records that the fence has gone back, and returns the error for h's operation.
func (h Holder) Lose() error {
	mu.Lock()
	defer mu.Unlock()
	pasts.Set(h, past{lost: true})
	return h.lostError()
}

func (h Holder) lostError() error {
	return fmt.Errorf("%w: what %s has read or written here is gone, as after a failover, an eviction, a restore or a delete; "+
		"take the lock again, and check the data", fencing.ErrFenceLost, h.Sequencer)
}
