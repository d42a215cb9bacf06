package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history/internal/archive"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	wire "github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const defaultLimit = 1000

// Query selects a part of the history. The zero Query selects the newest events of all
// locks and semaphores. To find the holders at a given time, set both Since and Until to that time.
type Query struct {
	Name   string // selects only the lock and the semaphore with this name
	Prefix string // alternatively, selects all names that begin with this prefix

	Since time.Time // selects events after this time; zero means as far back as the history goes
	Until time.Time // selects events up to this time; zero means now

	// Kinds selects only the events of these kinds; by default, all are selected. The members apply this
	// filter, so only matching events count toward the Limit. A filtered result has no Holders.
	Kinds []Kind

	// Limit is how many of the newest events to return; default 1,000. Events that share a revision
	// are never split, so the result may have a few more.
	Limit int

	// Brief leaves out the Holders of a result that the Limit truncates, which is much faster while many locks are
	// held. MoreHolders then reports whether there are any.
	Brief bool

	// Cursor continues an earlier call. For Read, pass the Next field of a result for the same query to get
	// the events that precede that result. For Follow, pass the Cursor of an event.
	Cursor string
}

// Result is the answer to a [Query].
type Result struct {
	// Since is the start of the period that the result covers. It is later than the query's Since if the limit
	// truncated the result, or if the history does not go back that far.
	Since time.Time

	// Holders are the claims that were held at Since, sorted by name and token. Their Kind is Held. If Since
	// falls in a gap, they are the holders at the start of the gap. MoreHolders reports that the list is truncated.
	Holders     []Event
	MoreHolders bool

	// Events are in order, the oldest first. After a gap, events of kind Held list the holders at that point. Breaks and
	// administrative actions are kept longer than other events, so they can lie in the first gap, and before Since.
	Events []Event

	// Gaps are the periods that none of the responding members recorded, oldest first. Events from these
	// periods may be missing. If none of those members is in touch with a majority, the last gap extends
	// to the end of the query's period.
	Gaps []Event

	// Failures has a message for each member that is up but cannot read its history files. Such a member may know
	// more about the gaps.
	Failures []string

	Unanswered []string // the names of the members that gave no answer; they may know more about the gaps
	Next       string   // set if the limit truncated the result: the Cursor for the earlier events
}

// Read returns the newest events of a period, and the holders at its start. It queries all members, at both the
// client's endpoints and their advertised addresses, and merges the responses. It needs no quorum, except to log
// in. A hung member delays Read by about a second.
//
// The members have no index. They search backward in time until they reach the limit, so a query for a rare
// name or kind reads the whole period. Set Since to bound that work.
//
// The user must be allowed to read all the locks that the query selects. The error is ErrInvalidQuery,
// ErrNotKept, the client's ErrInvalidName, ErrUnavailable or ErrClosed, or the cluster's refusal.
func Read(ctx context.Context, c *client.Client, q Query) (Result, error) {
	engine := core.Of(c)
	req, err := q.request(engine.Space)
	if err != nil {
		return Result{}, fmt.Errorf("read the history: %w", err)
	}

	return core.WhileOpen(ctx, engine, func(ctx context.Context) (Result, error) {
		members, err := archive.Dial(ctx, engine.Conn)
		if err != nil {
			return Result{}, err
		}
		defer members.Close()

		limit := cmp.Or(q.Limit, defaultLimit)
		h, more, err := readTier(ctx, members, &req, limit)
		for err == nil && more {
			req.Tier++
			end := wire.Point{Revision: req.Through, Time: req.Until}
			room := limit - len(h.Events)
			var older Result
			older, more, err = readTier(ctx, members, &req, max(room, 1))
			if room <= 0 && len(older.Events) > 0 {
				h.Gaps, h.Next = h.Gaps[1:], cursorAt(end)
				break
			}

			dropped := func(kind wire.Kind) bool { return !req.Tier.KeepsAll(kind) }
			h.prepend(older, len(req.Kinds) > 0 && !slices.ContainsFunc(req.Kinds, dropped))
		}
		if err != nil {
			return Result{}, conn.ExplainDenial(err, cmp.Or(q.Name, q.Prefix))
		}

		h.Unanswered, h.Failures = members.Unanswered(), members.Failures()
		return h, nil
	})
}

// readTier reads the newest events of req's tier, and moves the end of req's period back to where the reading stopped.
// more reports that the result begins with a gap, for which the next tier may have some events.
func readTier(ctx context.Context, members *archive.Members, req *wire.Request, limit int) (h Result, more bool, _ error) {
	for {
		req.Limit = min(limit-len(h.Events), wire.MaxPage)
		pages, err := members.Read(ctx, *req)
		if err != nil {
			return Result{}, false, err
		}

		part := archive.Merge(*req, pages, core.Now())
		h = Result{
			Since:       part.Start.Time,
			Holders:     convert(part.Holders, eventOf),
			MoreHolders: part.MoreHolders,
			Events:      slices.Concat(convert(part.Events, eventOf), h.Events),
			Gaps:        slices.Concat(convert(part.Gaps, gapOf), h.Gaps),
		}
		if part.Start.Revision > 0 {
			req.Through, req.Until = part.Start.Revision, part.Start.Time
		}

		if !part.Cut {
			return h, part.Thinned && req.Tier < wire.LastTier && len(part.Gaps) > 0 && part.Gaps[0].From.IsZero(), nil
		}
		if len(h.Events) >= limit {
			h.Next = cursorAt(part.Start)
			return h, false, nil
		}
	}
}

// prepend adds a later tier's events for the gap at the start of h. The gap is closed only if that tier is
// complete, which means that it keeps all the kinds that were asked for.
func (h *Result) prepend(older Result, complete bool) {
	if complete {
		h.Gaps = slices.Concat(older.Gaps, h.Gaps[1:])
	}
	if complete || older.Next != "" {
		h.Since, h.Next = older.Since, older.Next
	}
	if len(older.Events) > 0 {
		h.Events = slices.Concat(older.Events, h.Holders, h.Events)
		h.Holders = nil
	}
}

func cursorAt(p wire.Point) string { return fmt.Sprintf(cursorFormat, p.Revision, p.Time.UnixMilli()) }

// cursorFormat is the format of a result's cursor: the revision at which the next answer ends, and its time in Unix milliseconds.
const cursorFormat = "%d-%d"

// request checks the query, and returns the first request for it, without a limit.
func (q Query) request(space keys.Space) (wire.Request, error) {
	subject, err := q.subject(space)
	if err != nil {
		return wire.Request{}, err
	}
	req := wire.Request{Subject: subject, Since: q.Since.UTC(), Until: q.Until.UTC(), Brief: q.Brief}

	for _, kind := range q.Kinds {
		if !slices.Contains(selectableKinds(), kind) {
			return req, fmt.Errorf("%w: cannot select events of the kind %.60q; want one of %v", ErrInvalidQuery, kind, selectableKinds())
		}
		if kind == Admin && (q.Name != "" || q.Prefix != "") {
			return req, fmt.Errorf("%w: administrative actions do not belong to a lock; leave out the name or prefix", ErrInvalidQuery)
		}
		if !slices.Contains(req.Kinds, wire.Kind(kind)) {
			req.Kinds = append(req.Kinds, wire.Kind(kind))
		}
	}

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
		return subject, fencing.CheckName(q.Name)
	}
	return subject, fencing.CheckPrefix(q.Prefix)
}
