package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fencelock/fencelock/client/internal/archive"
	"github.com/fencelock/fencelock/fencing/history"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
)

// DefaultHistoryLimit is the default of HistoryQuery.Limit.
const DefaultHistoryLimit = 1000

var (
	// ErrNoHistory means that the members keep no history: they are plain etcd, or have it turned off.
	ErrNoHistory = archive.ErrNone

	// ErrInvalidQuery means that a [HistoryQuery] contradicts itself.
	ErrInvalidQuery = errors.New("invalid query")
)

// HistoryQuery selects a part of the history. The zero HistoryQuery selects the newest events of all
// locks and semaphores. To find out who held at some time, set both Since and Until to it.
type HistoryQuery struct {
	Name   string // only the lock, and the semaphore, with this name
	Prefix string // or those whose names begin with this

	Since time.Time // events after this time; zero: as far back as the history goes
	Until time.Time // events up to this time; zero: now

	// Limit is how many events to return, the newest ones; default DefaultHistoryLimit. The events
	// of one revision stay together, so there may be more.
	Limit int

	Cursor string // the Next of an answer to the same query, to get the events before that answer's
}

// History is the answer to a [HistoryQuery].
type History struct {
	// Since is the beginning of the period that the answer describes. It is later than the query's if
	// the limit has cut the answer, or the history does not go back that far.
	Since time.Time

	// Holders held at Since, in the order of names and tokens; their Kind is history.Held. If Since is in
	// a gap, they held when the gap began. MoreHolders says that there were too many to name all.
	Holders     []history.Event
	MoreHolders bool

	Events []history.Event // the oldest first; after a gap, those of the Kind history.Held say who held then

	// Gaps are the periods, the oldest first, that no member which has answered has recorded. Claims may
	// have been granted, or have ended, in them. The last one reaches to the end of the period if no such
	// member is in touch with a majority.
	Gaps []history.Gap

	Unanswered []string // the names of the members that gave no answer; they may know more about the gaps
	Next       string   // set if the limit has cut the answer: the Cursor for the earlier events
}

// History returns who was granted locks and permits, how their claims ended, and which writes fencelock's own
// store has refused. Each member keeps a record of its own, for 30 days by default. History asks all of
// them, at the endpoints and at the addresses that they advertise, and merges their answers. It needs no
// quorum, except to log in. A member that hangs delays it by about a second.
//
// The user must be allowed to read all the locks that the query selects. The error is ErrInvalidName,
// ErrInvalidQuery, ErrNoHistory, ErrUnavailable, or the cluster's refusal.
func (c *Client) History(ctx context.Context, q HistoryQuery) (History, error) {
	req, err := q.request(c.core.Space)
	if err != nil {
		return History{}, fmt.Errorf("read the history: %w", err)
	}
	return core.WhileOpen(ctx, c.core, func(ctx context.Context) (History, error) {
		members, err := archive.Dial(ctx, c.core.Conn)
		if err != nil {
			return History{}, err
		}
		defer members.Close()

		var h History
		limit := cmp.Or(q.Limit, DefaultHistoryLimit)
		for {
			req.Limit = min(limit-len(h.Events), history.MaxPage)
			pages, err := members.Read(ctx, req)
			if err != nil {
				return History{}, err
			}
			part := archive.Merge(req, pages, core.Now())
			h = History{
				Since:       part.Start.Time,
				Holders:     part.Holders,
				MoreHolders: part.MoreHolders,
				Events:      slices.Concat(part.Events, h.Events),
				Gaps:        slices.Concat(part.Gaps, h.Gaps),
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
func (q HistoryQuery) request(space keys.Space) (history.Request, error) {
	req := history.Request{Namespace: space.String(), Name: q.Name, Prefix: q.Prefix, Since: q.Since.UTC(), Until: q.Until.UTC()}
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
	case q.Name != "" && q.Prefix != "":
		return req, fmt.Errorf("%w: give a name or a prefix, not both", ErrInvalidQuery)
	case q.Name != "":
		return req, keys.CheckName(q.Name)
	}
	return req, keys.CheckPrefix(q.Prefix)
}
