package recorder

// A member keeps nothing for a follower. Each request names a position, is authorized anew, and reads a
// bounded piece of one segment. So a slow follower only falls behind in the files, a right that is
// withdrawn ends the next request, and any member can answer it.

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"math"
	"os"
	"slices"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/history"
)

const (
	// A tail ends once this many bytes of a segment have been searched, or decoded: a few milliseconds of work.
	maxTailSearched = 1 << 20
	maxTailDecoded  = 64 << 10

	// tailRest is the pause after a follower's turn, as a multiple of the turn's duration. So reading
	// for all followers together takes at most a quarter of a processor.
	tailRest = 3
)

// errNotCurrent sends a follower to another member.
var errNotCurrent = status.Error(codes.Unavailable, "the member has no quorum, or cannot record its history")

// errDamaged ends the scan of a segment: the rest of it counts as a gap.
var errDamaged = errors.New("damaged line")

// serveTail answers as soon as it has events or a gap, and otherwise after [history.TailWait].
func (r *Recorder) serveTail(ctx context.Context, req history.TailRequest) (history.Tail, error) {
	user := admission.User(ctx)
	tail := history.Tail{Cluster: uint64(r.node.Server.Cluster().ID()), Next: req.From}
	if _, err := r.authorize(&user, req.Subject); err != nil {
		return tail, err
	}

	if req.From.Revision <= 0 {
		if !r.confirm(ctx) {
			return tail, errNotCurrent
		}
		_, newest := r.revisions()
		tail.Next = history.Position{Revision: newest + 1}
		return tail, nil
	}

	waiting, cancel := context.WithTimeout(ctx, history.TailWait)
	defer cancel()
	for len(tail.Entries) == 0 && tail.Gap == nil {
		live := r.awaitRevision(waiting, tail.Next.Revision)
		if live == nil {
			break
		}

		visible, err := r.authorize(&user, req.Subject) // rights may have changed during the wait
		if err != nil {
			return tail, err
		}

		done, err := r.tailTurns.take(ctx, user.Username)
		if err != nil {
			return tail, status.FromContextError(err).Err()
		}
		began := time.Now()
		err = r.readTail(selectFor(history.Request{Subject: req.Subject}, visible), live, &tail)
		time.AfterFunc(tailRest*time.Since(began), done)
		if err != nil {
			return tail, r.reportUnreadable(err)
		}
	}

	if live := r.progress.Load(); tail.Next == req.From && (live == nil || time.Since(live.current) > maxLag) {
		return tail, errNotCurrent
	}
	return tail, nil
}

// awaitRevision waits until the files are complete up to a revision. It returns nil if ctx has ended.
func (r *Recorder) awaitRevision(ctx context.Context, revision int64) *progress {
	for ctx.Err() == nil {
		switch live := r.progress.Load(); {
		case live == nil:
			wait.Sleep(ctx, busyPoll)
		case live.revision >= revision:
			return live
		default:
			select {
			case <-live.passed:
			case <-ctx.Done():
			}
		}
	}
	return nil
}

// readTail adds the events after tail.Next, or the gap at that position, and advances tail.Next. live must have reached tail.Next.
func (r *Recorder) readTail(s selection, live *progress, tail *history.Tail) error {
	dir, from, size := r.cfg.Dir, tail.Next, live.size
	// seg has the revisions up to end, unless it is damaged.
	seg, end := live.segment, history.Point{Revision: live.revision, Time: time.Now().UTC()}
	if from.Revision <= seg.Revision {
		all, err := listSegments(dir)
		if err != nil {
			return err
		}
		all = append(slices.DeleteFunc(all, func(other segment) bool { return other.compare(live.segment) >= 0 }), live.segment)
		next := slices.IndexFunc(all, func(other segment) bool { return other.Revision >= from.Revision })
		end = all[next].Point
		if next == 0 {
			tail.Gap = &history.Gap{To: end.Time}
			tail.Next = history.Position{Revision: end.Revision + 1}
			return nil
		}
		seg, size = all[next-1], math.MaxInt64
	}

	last, full, err := scanTail(seg.path(dir), size, s, end.Revision, tail)
	switch {
	case errors.Is(err, errDamaged):
		if _, logged := r.damaged.LoadOrStore(seg.path(dir), true); !logged {
			r.node.Log.Warn("a file of the history has a damaged line, so the rest of it is a gap; other members may fill it",
				zap.String("file", seg.path(dir)), zap.Int64("near-revision", last.Revision))
		}
	case err != nil, full:
		return err
	case seg == live.segment && last.Revision == 0:
		return errors.New("its newest file was removed or truncated")
	case seg == live.segment, last.Revision >= end.Revision: // the newest revisions have no line if they have no event
		tail.Next = history.Position{Revision: end.Revision + 1}
		return nil
	}

	if len(tail.Entries) == 0 { // otherwise the next request gets the gap
		tail.Gap = &history.Gap{From: last.Time, To: end.Time}
		if last.Revision == 0 {
			tail.Gap.From = seg.Time
		}
		tail.Next = history.Position{Revision: end.Revision + 1}
	}
	return nil
}

// scanTail reads a segment from tail.Next up to a revision, adds the selected events, and moves tail.Next past each
// line. It ignores what follows size bytes, which may be half written. It returns the point of the last line that it
// has seen, and whether it has stopped because the tail is full.
func scanTail(path string, size int64, s selection, through int64, tail *history.Tail) (last history.Point, full bool, _ error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) { // the segment was just pruned
		return last, false, nil
	}
	if err != nil {
		return last, false, err
	}
	defer file.Close()
	lines, err := seekBefore(file, size, tail.Next.Revision)
	if err != nil {
		return last, false, err
	}

	var after history.Position // the line that was read last
	var previous line
	trusted := *tail // the tail before that line was added
	searched, decoded := 0, 0
	for searched < maxTailSearched && decoded < maxTailDecoded {
		text, err := lines.ReadBytes('\n')
		if err != nil && !errors.Is(err, io.EOF) {
			return last, false, err
		}
		l, ok := parseLine(text)
		switch {
		case len(text) == 0:
			return previous.point(), false, nil
		case !ok, l.revision > through+1:
			return previous.point(), false, errDamaged
		case l.revision < previous.revision: // either of the two may be wrong
			*tail = trusted
			return previous.point(), false, errDamaged
		case l.revision > through: // the next segment repeats this revision: see recoverEnd
			return l.point(), false, nil
		}

		previous, trusted = l, *tail
		if l.revision != after.Revision {
			after = history.Position{Revision: l.revision}
		}
		after.Index++ // also for a checkpoint, which follows all events of its revision
		if !tail.Next.Before(after) {
			continue
		}

		searched += len(text)
		if s.mayWant(l) {
			decoded += len(text)
			var e history.Event
			if json.Unmarshal(text, &e) != nil {
				return previous.point(), false, errDamaged
			}
			if s.wants(e) {
				tail.Entries = append(tail.Entries, history.Entry{Event: e, Index: after.Index})
			}
		}
		tail.Next = after
	}
	return previous.point(), true, nil
}

// seekBefore returns a reader that begins with a line shortly before the first one of a revision, or with the
// first line of the file. Lines are sorted by revision, so it is a binary search. The reader ends after size bytes.
func seekBefore(file *os.File, size, revision int64) (*bufio.Reader, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	size = min(size, info.Size())

	lines := bufio.NewReader(nil)
	seek := func(offset int64) { lines.Reset(io.NewSectionReader(file, offset, size-offset)) }
	low, high := int64(0), size
	for high-low > int64(lines.Size()) {
		middle := (low + high) / 2
		seek(middle)
		rest, _ := lines.ReadBytes('\n') // treat an error as a damaged line; the caller will hit it again
		text, _ := lines.ReadBytes('\n')
		if l, ok := parseLine(text); ok && l.revision < revision {
			low = middle + int64(len(rest))
		} else {
			high = middle
		}
	}

	seek(low)
	return lines, nil
}
