package assign

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"time"
)

// AnswerTime is how long a worker may take to answer a roll call before the others stand in for it. A worker that is only
// slow is not penalized: it keeps the partitions that it holds, and gets the rest once it answers.
const AnswerTime = 400 * time.Millisecond

// SettleTime is how long the workers are given to take over a dead worker's share before a new worker is admitted.
const SettleTime = 2 * time.Second

// Role says whether a worker has a share.
type Role string

// A worker has these roles, in this order.
const (
	Joining Role = "joining" // the worker has no share yet, and stands in only if no worker with a share is present
	Working Role = "working"
	Leaving Role = "leaving" // the worker takes no new partitions, and stays only until its functions have returned
)

// Status is what a worker tells the others, as the value of its claim. To change it, the worker replaces the claim.
type Status struct {
	Partitions int    `json:"partitions"`
	ID         int64  `json:"id,omitempty"` // the token of the worker's first claim; 0 in that claim itself
	Role       Role   `json:"role"`
	Seen       uint64 `json:"seen,omitempty"`   // the [Roster.Digest] of the last roll call that it answered
	Avoids     Set    `json:"avoids,omitempty"` // the partitions that have recently failed on this worker
	Keeps      Set    `json:"keeps,omitempty"`  // the partitions that are running on this worker, although some worker avoids them
}

// Encode returns the value of a claim.
func (s Status) Encode() []byte {
	value, _ := json.Marshal(s) // these types always encode
	return value
}

// Set is a set of partitions, with one bit for each.
type Set []byte

// Has reports whether a partition is in the set.
func (s Set) Has(partition int) bool {
	return partition/8 < len(s) && s[partition/8]&(1<<(partition%8)) != 0
}

// Add puts a partition into the set.
func (s *Set) Add(partition int) {
	for len(*s) <= partition/8 {
		*s = append(*s, 0)
	}
	(*s)[partition/8] |= 1 << (partition % 8)
}

// Worker is the latest claim of a worker.
type Worker struct {
	Status
	Token int64
	Owner string
}

// Parse returns the worker that has put a claim. If the value is not valid, the worker has 0 partitions.
func Parse(token int64, owner string, value []byte) Worker {
	w := Worker{Token: token, Owner: owner}
	if json.Unmarshal(value, &w.Status) != nil {
		w.Status = Status{}
	}
	w.ID = cmp.Or(w.ID, token)
	return w
}

// Roster lists the workers of a group at one revision, in the order in which they joined.
type Roster []Worker

// NewRoster builds a roster from claims that are sorted by token. A worker briefly has two claims while it changes its status.
func NewRoster(claims []Worker) Roster {
	latest := map[int64]Worker{}
	for _, w := range claims {
		latest[w.ID] = w
	}
	return slices.SortedFunc(maps.Values(latest), func(a, b Worker) int { return cmp.Compare(a.ID, b.ID) })
}

// Digest returns a hash of the workers' IDs. It changes when a worker joins or disappears, which starts a roll call.
func (r Roster) Digest() (sum uint64) {
	for _, w := range r {
		sum += mix(uint64(w.ID))
	}
	return sum
}

// Agrees reports whether a worker is in the roster, and all earlier workers have the same number of partitions.
func (r Roster) Agrees(self Status) bool {
	for _, w := range r {
		if w.Partitions != self.Partitions {
			return false
		}
		if w.ID == self.ID {
			return true
		}
	}
	return false
}

// Admits reports whether a joining worker may have a share. That requires every worker with a share to have proved
// that it is alive since the new worker joined.
func (r Roster) Admits(self Status) bool {
	return r.Agrees(self) && !slices.ContainsFunc(r, func(w Worker) bool { return w.Role == Working && w.Token < self.ID })
}

// Avoids reports whether any worker avoids a partition.
func (r Roster) Avoids(partition int) bool {
	return slices.ContainsFunc(r, func(w Worker) bool { return w.Avoids.Has(partition) })
}

// Planner decides which partitions one worker asks for. The zero Planner is ready to use.
type Planner struct {
	late    map[int64]time.Time // when each claim was first seen not to have answered, keyed by token
	working []int64             // the workers that have a share
	owners  []int64             // the owner of each partition; cached, because it is expensive to compute

	last    Roster    // the roster most recently passed to Settled
	settles time.Time // when the latest takeover counts as finished
}

// Settled reports whether the workers that have a share have had time to take over from those that have died. Without
// that wait, partitions would pass from one incarnation of a worker in a crash loop straight to the next. Call it with every roster.
func (p *Planner) Settled(r Roster, now time.Time) bool {
	var died, survived bool
	for _, before := range p.last {
		if before.Role == Working {
			i := slices.IndexFunc(r, func(w Worker) bool { return w.ID == before.ID })
			died = died || i < 0
			survived = survived || (i >= 0 && r[i].Role == Working)
		}
	}
	p.last = r

	switch {
	case !survived: // nobody can take over
		p.settles = now
	case died:
		p.settles = now.Add(SettleTime)
	}
	return !now.Before(p.settles)
}

// Plan returns the partitions that a worker should hold now. self is the status that the worker last announced.
func (p *Planner) Plan(r Roster, self Status, now time.Time) (wanted Set) {
	if !r.Agrees(self) {
		return nil
	}

	// Find the workers that have a share, and the workers that have not missed the roll call.
	var working []int64
	var present []Status
	late := map[int64]time.Time{}
	digest := r.Digest()
	for _, w := range r {
		if w.ID == self.ID {
			w.Status = self
		} else if w.Seen != digest {
			late[w.Token] = cmp.Or(p.late[w.Token], now)
		}

		if w.Partitions != self.Partitions || w.Role == Leaving {
			continue
		}
		if w.Role == Working {
			working = append(working, w.ID)
		}
		if since, owes := late[w.Token]; !owes || now.Sub(since) < AnswerTime {
			present = append(present, w.Status)
		}
	}
	p.late = late

	if !slices.Equal(working, p.working) {
		p.working, p.owners = working, nil
		if len(working) > 0 {
			p.owners = Partitions(self.Partitions, working)
		}
	}

	// Joining workers stand in only if no worker with a share is present.
	if slices.ContainsFunc(present, func(w Status) bool { return w.Role == Working }) {
		if self.Role != Working {
			return nil
		}
		present = slices.DeleteFunc(present, func(w Status) bool { return w.Role != Working })
	}

	for partition := range self.Partitions {
		if to, ok := p.choose(partition, present); to == self.ID || !ok { // if it has failed everywhere, every worker retries
			wanted.Add(partition)
		}
	}
	return wanted
}

// choose returns the partition's owner or, if the owner is absent or avoids the partition, the worker that stands in.
// It prefers a worker that keeps the partition, and otherwise picks a worker that does not avoid it.
func (p *Planner) choose(partition int, present []Status) (id int64, ok bool) {
	kept := false // whether the worker chosen so far keeps it
	for _, w := range present {
		avoids, keeps := w.Avoids.Has(partition), w.Keeps.Has(partition)
		switch {
		case !avoids && p.owners != nil && p.owners[partition] == w.ID:
			return w.ID, true
		case avoids && !keeps:
		case !ok, keeps && !kept, keeps == kept && rank(partition, w.ID) < rank(partition, id):
			id, kept, ok = w.ID, keeps, true
		}
	}
	return id, ok
}
