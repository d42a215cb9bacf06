package client

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/fencelock/fencelock/fencing/kv/journal"
)

// localQueues has one queue for each lock that a session's goroutines want. Only the
// goroutine that has the turn has a claim in the cluster. When it is done, the next one
// gets the turn, and with it what is left of the claim:
//
//	its deletion   not written yet: it goes with the next claim, in one transaction, so
//	               that a hand-over costs one commit. If other clients are in the
//	               cluster's queue, the new claim is behind them: processes take turns
//	its position   the goroutine gave up waiting: the next one keeps waiting with that
//	               claim, if its own would have the same labels
//
// If no goroutine follows, the deletion is written on its own after a moment, unless one
// comes before that and takes it along.
type localQueues struct {
	mu sync.Mutex
	of map[string]*localQueue // a queue exists while a goroutine has the turn, or a deletion is pending
}

type localQueue struct {
	taken   bool             // a goroutine has the turn
	waiting []chan *leftover // the next goroutines, each with a channel for what it gets
	left    *leftover        // what was left when no goroutine followed
}

// leftover is the claim that one goroutine hands to the next with the turn. Its deletion,
// end, must finish in exactly one way, because Unlock may be waiting for it:
//
//	nobody follows               pass submits it; enter may still withdraw it
//	the next one puts a claim    put sends both as one write; recordPut then marks it as
//	                             applied, or submits it alone if that write failed
//	the next one reuses it       enqueue cancels it
//	the next one gives up first  leave passes it on
type leftover struct {
	claim  ownClaim
	end    *journal.Write    // deletes the claim
	held   bool              // the claim held until it was released
	waits  bool              // the claim is still in the queue, and did not hold when last seen
	labels map[string]string // of the claim
}

// serves reports whether the claim can be used for another goal.
func (l *leftover) serves(g goal) bool { return l != nil && l.waits && maps.Equal(l.labels, g.labels) }

// enter waits for the turn on a lock. It returns what the previous turn has left, or nil.
// If ctx ends first, nothing has been sent to the cluster.
func (s *Session) enter(ctx context.Context, lock string) (left *leftover, err error) {
	l := &s.localQueues
	l.mu.Lock()
	q := l.of[lock]
	if q == nil {
		q = &localQueue{}
		l.of[lock] = q
	}
	if !q.taken {
		q.taken, left, q.left = true, q.left, nil
		l.mu.Unlock()
		if left != nil && !s.journal.Withdraw(left.end) {
			left = nil // it is already being written
		}
		return left, nil
	}
	mine := make(chan *leftover, 1)
	q.waiting = append(q.waiting, mine)
	l.mu.Unlock()
	select {
	case left = <-mine:
		return left, nil
	case <-ctx.Done():
	}
	l.mu.Lock()
	i := slices.Index(q.waiting, mine)
	if i >= 0 {
		q.waiting = slices.Delete(q.waiting, i, i+1)
	}
	l.mu.Unlock()
	if i < 0 { // the turn came at the same moment
		s.pass(lock, <-mine, true)
	}
	return nil, ctx.Err()
}

// pass gives the turn on a lock to the next goroutine, with what is left of a claim, or
// nil. If now is set, a caller is waiting for the deletion. pass must be called exactly
// once after each successful enter.
func (s *Session) pass(lock string, left *leftover, now bool) {
	l := &s.localQueues
	l.mu.Lock()
	defer l.mu.Unlock()
	q := l.of[lock]
	if len(q.waiting) > 0 {
		next := q.waiting[0]
		q.waiting = q.waiting[1:]
		next <- left
		return
	}
	q.taken = false
	if left == nil {
		delete(l.of, lock)
		return
	}
	q.left = left
	s.journal.Submit(left.end, now)
}

// deletions returns the writes that delete claims from their queues. Their Applied field
// shows whether a claim was still there.
func (s *Session) deletions(claims []ownClaim) (ends []*journal.Write) {
	for _, c := range claims {
		var end *journal.Write
		end = journal.NewDelete(c.Lock, c.present(), c.key, func() {
			s.slots.Free(c.Prefix, c.n)
			s.forget(c.Lock, end)
		})
		ends = append(ends, end)
	}
	return ends
}

// forget removes a local queue when its last claim is gone and no goroutine waits.
func (s *Session) forget(lock string, end *journal.Write) {
	l := &s.localQueues
	l.mu.Lock()
	defer l.mu.Unlock()
	if q := l.of[lock]; q != nil && q.left != nil && q.left.end == end {
		delete(l.of, lock)
	}
}
