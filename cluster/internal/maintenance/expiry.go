package maintenance

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/mvcc"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A request ID says how long it must be remembered, but not when it was written: any wall clock may be
// wrong. Its age is that of its mod revision, which the members count on their monotonic clocks:
//
//  1. Once a second, every member marks its current revision with the age 0, and adds the time that has
//     passed to its earlier marks. So an election loses nothing.
//  2. While the store has IDs, the leader saves its marks under keys.AgesKey now and then.
//  3. Every member adds the saved marks to its own, as if they had been saved just now. So the count survives
//     restarts, new members and a restore, less the time since the last save.
//
// The count cannot run ahead. A mark says "this revision is at least so old", which stays true, and a member adds
// only time that it has measured since it learned of the mark. Two members' counts are never summed. So it does no
// harm if a former leader saves late, and the save needs no compare: the others keep their higher ages.
// A restore keeps the revisions of the IDs, and gives every later key a higher revision than any mark has.
//
// One counter for the cluster, stored in each ID, would need no marks. But every update would have to read it, and
// it would have to be written every second.

const (
	// maxStep is the longest time between two ticks that is counted. After a longer gap the process
	// was paused, or the clock has jumped, as that of a virtual machine can.
	maxStep = 5 * time.Second

	// groupRevisions is how many revisions share an entry of [shortest].
	groupRevisions = 1024
)

// ageCounter counts the ages of a member's revisions.
type ageCounter struct {
	ages
	node *node.Node

	ticked time.Time
	stored int64 // the mod revision of keys.AgesKey at that time, or 0 if there was no such key
	saved  time.Time
}

// tick brings the ages up to date.
func (c *ageCounter) tick(ctx context.Context) error {
	found, err := c.node.Server.KV().Range(ctx, []byte(keys.AgesKey), nil, mvcc.RangeOptions{})
	if err != nil {
		return fmt.Errorf("read the ages of revisions: %w", err)
	}

	now := time.Now() // after the read, so that what was read is at least as old as this
	if elapsed := now.Sub(c.ticked); elapsed <= maxStep {
		c.advance(elapsed)
	}
	c.ticked = now

	var marks []keys.AgeMark
	if len(found.KVs) == 0 {
		c.stored = 0
	} else if kv := found.KVs[0]; kv.ModRevision != c.stored {
		marks, _ = keys.ParseAges(kv.Value, kv.ModRevision) // the next save replaces an invalid value
		c.stored = kv.ModRevision
	}
	c.add(append(marks, keys.AgeMark{Revision: found.Rev})...)
	return nil
}

// save stores the marks, and returns the revision at which it did.
func (c *ageCounter) save(ctx context.Context) (revision int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()

	c.saved = time.Now()
	resp, err := c.node.Server.Put(c.node.AsRoot(ctx), &pb.PutRequest{Key: []byte(keys.AgesKey), Value: keys.EncodeAges(c.marks)})
	if err != nil {
		return 0, fmt.Errorf("save the ages of revisions: %w", err)
	}
	return resp.Header.Revision, nil
}

// discard deletes the saved marks.
func (c *ageCounter) discard(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()

	if _, err := c.node.Server.DeleteRange(c.node.AsRoot(ctx), &pb.DeleteRangeRequest{Key: []byte(keys.AgesKey)}); err != nil {
		return fmt.Errorf("delete the ages of revisions: %w", err)
	}
	return nil
}

// shortest is what a pass has learned about the request IDs, so that the next one need not read their values again.
type shortest struct {
	through int64                   // the pass saw every ID that is no newer than this revision
	groups  map[int64]time.Duration // for each group of revisions, at most the shortest time of its IDs
}

// note records that the ID with this mod revision is remembered for at least some time.
func (s *shortest) note(revision int64, remember time.Duration) {
	group := revision / groupRevisions
	if known, ok := s.groups[group]; !ok || remember < known {
		s.groups[group] = remember
	}
}

// of returns a lower bound of the time for which the ID with this mod revision is remembered, or 0 if it knows none.
func (s *shortest) of(revision int64) time.Duration {
	if revision > s.through {
		return 0
	}
	return s.groups[revision/groupRevisions]
}
