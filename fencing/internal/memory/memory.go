// Package memory is what a process remembers of its holders, so that it notices when a resource goes back.
//
// A failover, an eviction, a restore or a delete can take a fence back together with its data, and what is
// left looks like any other state. Only the holder knows that there was more. So a fence stores a [Position],
// which moves forward with each write, and the process remembers the last position that each holder has seen
// in each place. A holder that finds the fence anywhere but there or ahead of it gets [fencing.ErrFenceLost],
// then and from then on. The next holder has no past, and starts from what is there.
//
// The memory belongs to the process, so that it also protects a holder that opens its resource for each
// operation. It has one blind spot: if writes with the same token, from another process or already under way,
// make up for the lost ones before the holder looks again, the count is right again. It is also bounded:
// a holder may be forgotten once [Holders] others have been admitted since its last operation.
package memory

import (
	"fmt"
	"sync"

	"github.com/fencelock/fencelock/fencing"
)

// Position says how far the holder at a fence has come. The zero Position is that of no fence.
type Position struct {
	Token  fencing.Token
	Origin uint64 // a random number, chosen when the fence was raised to Token
	Count  uint64 // rises with each write

	// Stamp identifies the data, where that can go back without its fence. It only changes with Count.
	Stamp string
}

// follows reports whether p is the earlier position, or ahead of it.
func (p Position) follows(earlier Position) bool {
	return p == earlier || p.Token == earlier.Token && p.Origin == earlier.Origin && p.Count > earlier.Count
}

// Holder is the holder of a sequencer at one fence.
type Holder struct {
	Place     string // tells the fence from all others that the process uses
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

// Recall returns the last position that h has seen, or an error if h is known to have lost something.
// Call it before looking at the fence: h's other operations may get further in the meantime.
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
