package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history/internal/archive"
	"github.com/fencelock/fencelock/internal/core"
	wire "github.com/fencelock/fencelock/internal/history"
	"github.com/fencelock/fencelock/internal/keys"
)

const defaultLimit = 1000

// Query selects a part of the history. The zero Query selects the newest events of all
// locks and semaphores. To find out who held at some time, set both Since and Until to it.
type Query struct {
	Name   string // only the lock, and the semaphore, with this name
	Prefix string // or those whose names begin with this

	Since time.Time // events after this time; zero: as far back as the history goes
	Until time.Time // events up to this time; zero: now

	// Limit is how many events to return, the newest ones; default 1,000. The events
	// of one revision stay together, so there may be more.
	Limit int

	// Cursor continues an earlier call. For Read it is the Next of a result for the same query, and selects
	// the events before that result's. For Follow it is the Cursor of an event.
	Cursor string
}

// Result is the answer to a [Query].
type Result struct {
	// Since is the beginning of the period that the answer describes. It is later than the query's if
	// the limit has cut the answer, or the history does not go back that far.
	Since time.Time

	// Holders held at Since, in the order of names and tokens; their Kind is Held. If Since is in
	// a gap, they held when the gap began. MoreHolders says that there were too many to name all.
	Holders     []Event
	MoreHolders bool

	Events []Event // the oldest first; after a gap, those of the Kind Held say who held then

	// Gaps are the periods, the oldest first, that no member which has answered has recorded. Claims may
	// have been acquired, or have ended, in them. The last one reaches to the end of the period if no such
	// member is in touch with a majority.
	Gaps []Event

	Unanswered []string // the names of the members that gave no answer; they may know more about the gaps
	Next       string   // set if the limit has cut the answer: the Cursor for the earlier events
}

// Read returns the newest events of a period, and who held when it began. It asks all members, at the
// client's endpoints and at the addresses that they advertise, and merges their answers. It needs no
// quorum, except to log in. A member that hangs delays it by about a second.
//
// The user must be allowed to read all the locks that the query selects. The error is ErrInvalidQuery,
// ErrNotKept, the client's ErrInvalidName, ErrUnavailable or ErrClosed, or the cluster's refusal.
func Read(ctx context.Context, c *client.Client, q Query) (Result, error) {
	req, err := q.request(core.Of(c).Space)
	if err != nil {
		return Result{}, fmt.Errorf("read the history: %w", err)
	}
	return core.WhileOpen(ctx, core.Of(c), func(ctx context.Context) (Result, error) {
		members, err := archive.Dial(ctx, core.Of(c).Conn)
		if err != nil {
			return Result{}, err
		}
		defer members.Close()

		var h Result
		limit := cmp.Or(q.Limit, defaultLimit)
		for {
			req.Limit = min(limit-len(h.Events), wire.MaxPage)
			pages, err := members.Read(ctx, req)
			if err != nil {
				return Result{}, err
			}
			part := archive.Merge(req, pages, core.Now())
			h = Result{
				Since:       part.Start.Time,
				Holders:     convert(part.Holders, eventOf),
				MoreHolders: part.MoreHolders,
				Events:      slices.Concat(convert(part.Events, eventOf), h.Events),
				Gaps:        slices.Concat(convert(part.Gaps, gapOf), h.Gaps),
				Unanswered:  members.Unanswered(),
			}
			if !part.Cut {
				return h, nil
			}
			if len(h.Events) >= limit {
				h.Next = fmt.Sprintf(cursorFormat, part.Start.Revision, part.Start.Time.UnixMilli())
				return h, nil
			}
			req.Through, req.Until = part.Start.Revision, part.Start.Time
		}
	})
}

// cursorFormat has the revision at which the next answer ends, and its time in milliseconds since 1970.
const cursorFormat = "%d-%d"

// request checks the query, and returns the first request for it, without a limit.
func (q Query) request(space keys.Space) (wire.Request, error) {
	subject, err := q.subject(space)
	if err != nil {
		return wire.Request{}, err
	}
	req := wire.Request{Subject: subject, Since: q.Since.UTC(), Until: q.Until.UTC()}
	if q.Cursor != "" {
		var milliseconds int64
		if _, err := fmt.Sscanf(q.Cursor, cursorFormat, &req.Through, &milliseconds); err != nil || req.Through <= 0 {
			return req, fmt.Errorf("%w: %.60q is not the cursor of an earlier answer", ErrInvalidQuery, q.Cursor)
		}
		req.Until = time.UnixMilli(milliseconds).UTC()
	}
	switch {
	case q.Limit < 0:
		return req, fmt.Errorf("%w: the limit is negative", ErrInvalidQuery)
	case min(req.Since.Year(), req.Until.Year()) < 1 || max(req.Since.Year(), req.Until.Year()) > 9999:
		return req, fmt.Errorf("%w: want times in the years 1 to 9999", ErrInvalidQuery)
	case !q.Until.IsZero() && q.Until.Before(q.Since):
		return req, fmt.Errorf("%w: the period ends before it begins", ErrInvalidQuery)
	}
	return req, nil
}

// subject checks and returns the query's name or prefix.
func (q Query) subject(space keys.Space) (wire.Subject, error) {
	subject := wire.Subject{Namespace: space.String(), Name: q.Name, Prefix: q.Prefix}
	switch {
	case q.Name != "" && q.Prefix != "":
		return subject, fmt.Errorf("%w: give a name or a prefix, not both", ErrInvalidQuery)
	case q.Name != "":
		return subject, keys.CheckName(q.Name)
	}
	return subject, keys.CheckPrefix(q.Prefix)
}
