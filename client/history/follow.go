package history

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history/internal/archive"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	wire "github.com/fencelock/fencelock/internal/wire/history"
)

// progressInterval is well below the minute after which proxies close a silent connection.
const progressInterval = 15 * time.Second

// positionFormat is the format of an event's cursor: the ID of the cluster, and the two parts of a position.
const positionFormat = "%x.%d.%d"

// Follow yields the events for the query's Name or Prefix as they happen, each once and in revision order. It starts at
// the present or, if the query has an event's Cursor, after that event. The query's other fields must be zero.
//
// The first event has the kind Progress, and everything that happens after it is reported. To keep track of the
// holders, wait for that event and then list the locks. Progress is also sent after each batch of events and after
// 15 s of silence. If no reachable member recorded some period, Follow yields a Gap and continues. List the locks
// again when that happens.
//
// Follow reads from one member, and switches to another if that member fails, loses its quorum, or hangs for 3 s.
// Events are not buffered: a slow loop simply falls behind. The user's permissions are checked for each batch.
//
// Follow runs until the loop exits or it yields an error, which is either ctx's error or one of the errors of
// [Read]. The error is ErrUnavailable if no member with a quorum has answered within the client's request
// timeout; call Follow again with the last Cursor to resume without missing events.
func Follow(ctx context.Context, c *client.Client, q Query) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		if err := follow(ctx, core.Of(c), q, yield); err != nil {
			yield(Event{}, conn.ExplainDenial(err, cmp.Or(q.Name, q.Prefix)))
		}
	}
}

// follow implements [Follow], and returns nil when the caller's loop exits. Closing the client does not wait for the loop's
// body, because the body itself may be what closes the client.
func follow(ctx context.Context, c *core.Core, q Query, yield func(Event, error) bool) error {
	req, cluster, err := q.tailRequest(c)
	if err != nil {
		return fmt.Errorf("follow the history: %w", err)
	}

	members, err := core.WhileOpen(ctx, c, func(ctx context.Context) (*archive.Members, error) { return archive.Dial(ctx, c.Conn) })
	if err != nil {
		return err
	}
	defer members.Close()
	if q.Cursor != "" && cluster != members.Cluster() {
		return fmt.Errorf("follow the history: %w: the cursor is from another cluster, or from before a restore", ErrInvalidQuery)
	}

	yieldAt := func(e Event, after wire.Position) bool {
		e.Cursor = fmt.Sprintf(positionFormat, members.Cluster(), after.Revision, after.Index)
		return yield(e, nil)
	}

	var reported time.Time // when Progress was last yielded
	for {
		tail, err := core.WhileOpen(ctx, c, func(ctx context.Context) (wire.Tail, error) { return members.Tail(ctx, req) })
		if err != nil {
			return err
		}

		if reported.IsZero() && q.Cursor != "" {
			reported = time.Now()
			if !yieldAt(Event{Kind: Progress}, req.From) {
				return nil
			}
		}

		for _, entry := range tail.Entries {
			if !yieldAt(eventOf(entry.Event), wire.Position{Revision: entry.Revision, Index: entry.Index}) {
				return nil
			}
		}
		if tail.Gap != nil && !yieldAt(gapOf(*tail.Gap), tail.Next) {
			return nil
		}

		if len(tail.Entries) > 0 || tail.Gap != nil || time.Since(reported) >= progressInterval {
			reported = time.Now()
			if !yieldAt(Event{Kind: Progress}, tail.Next) {
				return nil
			}
		}

		req.From = tail.Next
	}
}

// tailRequest checks the query. It returns the first request to send, and the ID of the cluster that issued the query's cursor.
func (q Query) tailRequest(c *core.Core) (req wire.TailRequest, cluster uint64, err error) {
	if !q.Since.IsZero() || !q.Until.IsZero() || q.Limit != 0 || len(q.Kinds) > 0 {
		return req, 0, fmt.Errorf("%w: a period, kinds and a limit apply only to Read", ErrInvalidQuery)
	}

	if q.Cursor != "" {
		_, err := fmt.Sscanf(q.Cursor, positionFormat, &cluster, &req.From.Revision, &req.From.Index)
		if err != nil || req.From.Revision <= 0 || req.From.Index < 0 {
			return req, 0, fmt.Errorf("%w: %.60q is not the cursor of an event", ErrInvalidQuery, q.Cursor)
		}
	}

	req.Subject, err = q.subject(c.Space)
	return req, cluster, err
}
