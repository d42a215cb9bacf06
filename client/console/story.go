package console

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing/kv/scan"
)

// maxTurns is how many claims a story keeps. For a busy lock, it may begin later than
// etcd's history.
const maxTurns = 500

// maxQueue is the longest queue whose history a story follows, because each change costs
// time in proportion to the queue. Of a longer one, it knows only the first claims as they
// are now.
const maxQueue = 1000

var errLongQueue = errors.New("the queue is too long")

// historyRead is how many revisions back a story begins at most. To watch from an old
// revision, etcd reads the changes of all keys since then, and applies no write meanwhile:
// 400,000 revisions take up to a second.
const historyRead = 50_000

// story is what has happened in one queue, as far back as etcd's history goes, or reach.
type story struct {
	client *client.Client
	name   string  // of the lock or semaphore
	prefix string  // of the queue's keys
	limit  int     // of a semaphore; 0: it is a lock
	reach  int64   // how many revisions back it begins at most
	from   int64   // the revision at which the story begins; 0: it is complete
	upTo   int64   // the latest revision that it includes
	turns  []*turn // sorted by token

	skipped int // claims of a long queue that are not among the turns
}

// turn is one claim's time in the queue. The times are revisions; 0 means not yet.
type turn struct {
	claim          client.Claim
	granted, ended int64
	how            client.EventKind // how the claim ended; empty: not looked up yet
}

// read brings the story up to date. If the queue is or was too long, the story begins anew
// with the claims of now.
func (s *story) read(ctx context.Context, now lock) error {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	queue, err := s.client.Etcd().Get(ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return err
	}
	revision := queue.Header.Revision
	s.skipped = 0
	if queue.Count > maxQueue {
		err = errLongQueue
	} else if begin := max(revision-s.reach, s.from); s.upTo == 0 && begin > 0 {
		err = s.beginAt(ctx, begin)
	}
	for err == nil && s.upTo < revision { // etcd does not tell the progress of a watch that begins in the future
		var compacted int64
		if compacted, err = s.watch(ctx); compacted == 0 {
			break
		}
		err = s.beginAt(ctx, compacted)
	}
	if !errors.Is(err, errLongQueue) {
		return err
	}
	s.turns, s.from, s.upTo = nil, revision, 0
	for _, part := range [][]client.Claim{now.Holders, now.Waiters} {
		for _, c := range part[:min(len(part), maxRows)] {
			s.turns = append(s.turns, &turn{claim: c})
		}
	}
	s.skipped = len(now.Holders) + len(now.Waiters) - len(s.turns)
	s.grant(revision)
	return nil
}

// beginAt begins the story anew, with the claims that stood at a revision. If that was
// compacted, the next watch tells.
func (s *story) beginAt(ctx context.Context, revision int64) error {
	var turns []*turn
	queue := scan.Scanner{Prefix: s.prefix, Revision: revision}
	for found, err := range queue.Keys(ctx, getter(s.client.Etcd())) {
		switch {
		case errors.Is(err, rpctypes.ErrCompacted):
			turns = nil
		case err != nil:
			return err
		case len(turns) == maxQueue:
			return errLongQueue
		default:
			turns = append(turns, &turn{claim: s.claim(found)})
		}
	}
	slices.SortFunc(turns, func(a, b *turn) int { return cmp.Compare(a.claim.Token, b.claim.Token) })
	s.turns, s.from, s.upTo = turns, revision, revision
	s.grant(revision)
	return nil
}

func (s *story) claim(found *mvccpb.KeyValue) client.Claim {
	c := claims.Read(s.name, found)
	c.ClaimValue = c.Abridged()
	return c
}

// watch adds what has happened since upTo. If etcd's history does not go back that far,
// watch returns the revision at which it begins.
func (s *story) watch(ctx context.Context) (compacted int64, err error) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	watch := s.client.Etcd().Watch(ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithRev(s.upTo+1))
	ask := time.NewTicker(20 * time.Millisecond)
	defer ask.Stop()
	for {
		select {
		case <-ask.C:
			_ = s.client.Etcd().RequestProgress(ctx) // answered when no event is left
		case resp, ok := <-watch:
			switch {
			case !ok:
				return 0, cmp.Or(ctx.Err(), rpctypes.ErrStopped)
			case resp.CompactRevision != 0 || resp.Err() != nil:
				return resp.CompactRevision, resp.Err()
			case resp.IsProgressNotify():
				s.upTo = max(s.upTo, resp.Header.Revision)
				return 0, nil
			}
			for _, e := range resp.Events {
				s.take(e)
				if s.grant(s.upTo) > maxQueue {
					return 0, errLongQueue
				}
				if ctx.Err() != nil {
					return 0, ctx.Err()
				}
			}
		}
	}
}

func (s *story) take(e *clientv3.Event) {
	s.upTo = e.Kv.ModRevision
	i := slices.IndexFunc(s.turns, func(t *turn) bool { return t.ended == 0 && t.claim.Key == string(e.Kv.Key) })
	switch {
	case e.Type == clientv3.EventTypeDelete && i >= 0:
		s.turns[i].ended = s.upTo
	case e.Type == clientv3.EventTypePut && i >= 0:
		s.turns[i].claim = s.claim(e.Kv) // renewed under another lease
	case e.Type == clientv3.EventTypePut:
		s.turns = append(s.turns, &turn{claim: s.claim(e.Kv)})
	}
	if drop := len(s.turns) - maxTurns; drop > maxTurns {
		s.from = int64(s.turns[drop].claim.Token)
		s.turns = slices.DeleteFunc(s.turns, func(t *turn) bool { return t.ended != 0 && int64(t.claim.Token) < s.from })
	}
}

// grant marks the claims that hold the lock at a revision. It returns the length of the queue.
func (s *story) grant(revision int64) int {
	ahead, exclusive := 0, false
	for _, t := range s.turns {
		if t.ended != 0 {
			continue
		}
		exclusive = exclusive || t.claim.Exclusive()
		if t.granted == 0 && (ahead < max(s.limit, 1) || s.limit == 0 && !exclusive) {
			t.granted = revision
		}
		ahead++
	}
	return ahead
}

// recent returns the last holders whose claims have ended, and the first claims that
// exist: a few of each, or up to maxRows. It also returns how many it has left out.
func (s *story) recent(ctx context.Context, all bool) (turns []*turn, hidden int) {
	past, current := 6, 12
	if all {
		past, current = maxRows, maxRows
	}
	var ended, standing []*turn
	for _, t := range s.turns {
		if t.ended == 0 {
			standing = append(standing, t)
		} else if t.granted != 0 {
			ended = append(ended, t)
		}
	}
	hidden = s.skipped + max(len(ended)-past, 0) + max(len(standing)-current, 0)
	ended = ended[max(len(ended)-past, 0):]
	for _, t := range ended {
		if t.how == "" {
			t.how = s.client.EndKind(ctx, t.claim, t.ended, client.Released)
		}
	}
	return append(ended, standing[:min(len(standing), current)]...), hidden
}
