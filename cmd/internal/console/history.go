package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	// An open page reuses its history for ageFactor times the cost of the read, within these bounds.
	minHistoryAge = 2 * time.Second
	maxHistoryAge = 2 * time.Minute

	maxHistoryReads = 4 // the maximum number of concurrent reads across all viewers

	maxCounted = 10_000 // the maximum number of events that a page reads for the counts in its headline
)

// cachedHistory is the result of an open page's latest history query.
type cachedHistory struct {
	history.Result
	err     error // set if the last read failed; Result then comes from an earlier read, or is zero
	at      time.Time
	expires time.Time
	cost    costMeter
	ownOnly bool // the viewer's credentials are valid only at the member in this process
}

// readHistory reads the history into h with the viewer's rights, unless h is recent enough. If there are several
// prefixes, they replace the query's own, and share its limit.
func (c *Console) readHistory(ctx context.Context, h *cachedHistory, q history.Query, timeout time.Duration, prefixes ...string) {
	start := time.Now()
	if start.Before(h.expires) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case c.readingHistory <- struct{}{}:
		var result history.Result
		if len(prefixes) > 1 {
			q.Limit = (q.Limit + len(prefixes) - 1) / len(prefixes)
			result, h.err = diagnose.ReadPrefixes(ctx, c.client, q, prefixes)
		} else {
			result, h.err = diagnose.ReadHistory(ctx, c.client, q)
		}
		<-c.readingHistory
		if h.err == nil {
			h.Result = result
			h.at = start
			h.ownOnly = auth.ByCertificate(ctx)
		}
	case <-ctx.Done():
		h.err = ctx.Err()
	}

	if auth.Refused(h.err) {
		*h = cachedHistory{err: h.err}
	}
	h.expires = time.Now().Add(min(max(ageFactor*h.cost.measure(time.Since(start)), minHistoryAge), maxHistoryAge))
}

// known reports whether the history has been read.
func (h *cachedHistory) known() bool { return !h.at.IsZero() }

// readWholePeriod returns a history that includes all events of the given kinds in the query's period. v.period must
// already hold the result of the query. The members are queried again only if that result is one page of several.
func (c *Console) readWholePeriod(v *viewer, q history.Query, kinds []history.Kind, timeout time.Duration,
	prefixes ...string) *cachedHistory {
	if v.period.Next == "" && q.Cursor == "" {
		return &v.period
	}

	q.Kinds = kinds
	q.Cursor = ""
	q.Limit = maxCounted
	c.readHistory(v.Context(), &v.search, q, timeout, prefixes...)
	return &v.search
}

// fault says why the history is missing, old or incomplete, or returns "".
func (h *cachedHistory) fault(now time.Time) string {
	switch {
	case errors.Is(h.err, history.ErrNotKept):
		return "The members keep no history: they run plain etcd, or the history is turned off."
	case errors.Is(h.err, rpctypes.ErrPermissionDenied):
		return "Your roles do not allow you to read this history."
	case errors.Is(h.err, history.ErrInvalidQuery):
		return "This URL is not valid. Submit the form again."
	case !h.known() && !h.timedOut():
		return "The history could not be read: " + h.cause()
	case !h.known():
		return "The history could not be read in time. If the members are up, try a shorter period."
	case h.err != nil:
		return "The history could not be refreshed. It is shown as of " + clock(h.at, now) + "."
	}

	var faults []string
	if now.Sub(h.at) > maxAge {
		faults = append(faults, "The history takes long to read, so it is shown as of "+clock(h.at, now)+".")
	}
	for _, failure := range h.Failures {
		faults = append(faults, capitalize(failure)+".")
	}
	switch {
	case len(h.Unanswered) > 0 && len(h.Gaps) > 0 && h.ownOnly:
		faults = append(faults, auth.OwnHistoryOnly)
	case len(h.Unanswered) > 0 && len(h.Gaps) > 0:
		faults = append(faults, strings.Join(h.Unanswered, " and ")+" did not answer and may have the missing events.")
	}
	return strings.Join(faults, " ")
}

// timedOut reports whether the last attempt ran out of time.
func (h *cachedHistory) timedOut() bool { return errors.Is(h.err, context.DeadlineExceeded) }

// cause returns the error of the last attempt as the end of a sentence.
func (h *cachedHistory) cause() string {
	text := strings.TrimPrefix(fmt.Sprint(h.err), "read the history: ")
	return strings.TrimRight(text, ".?") + "."
}

// heldSoFar says how long the claim with the given token has held its lock, or returns "" if the history does not show it.
func (h *cachedHistory) heldSoFar(token fencing.Token, now time.Time) string {
	for _, e := range slices.Concat(h.Holders, h.Events) {
		switch {
		case e.Token != token:
		case e.Kind == history.Acquired:
			return heldFor(now.Sub(e.Time), e.Late)
		case !e.Acquired.IsZero():
			return heldFor(now.Sub(e.Acquired), e.AcquiredLate)
		case e.Kind == history.Held && !e.Time.IsZero():
			return heldFor(now.Sub(e.Time), true)
		}
	}
	return ""
}

// heldFor formats how long a lock has been held. If atLeast is set, d is only a lower bound.
func heldFor(d time.Duration, atLeast bool) string {
	if atLeast {
		return "at least " + longDuration(d)
	}
	return longDuration(d)
}

// isPermit reports whether an event is about a semaphore.
func isPermit(e history.Event) bool { return e.Mode == keys.Permit }

// eventList is the data for a table of events.
type eventList struct {
	Rows      []eventRow // the newest first
	More      int        // the number of earlier events that are not shown
	Begins    string     // the time that the rows go back to, if a limit has cut off earlier events
	ShowLocks bool
	Fault     string
}

// ShowsLoss reports whether a row shows that a holder has lost its lock.
func (l eventList) ShowsLoss() bool { return slices.ContainsFunc(l.Rows, eventRow.Warn) }

// eventRow is an event, or a gap.
type eventRow struct {
	Time, Owner, Token string
	Kind               history.Kind // empty for a gap
	Lock               lock
	Detail             string
	By                 string // who broke the claim
	Reason             string // the reason given for a break or a hold
	Labels             string
}

// list returns the newest events that keep accepts, up to limit, and the gaps among them.
func (h *cachedHistory) list(keep func(history.Event) bool, limit int, now time.Time) eventList {
	list := eventList{Fault: h.fault(now)}
	gaps := h.Gaps
	addGapsAfter := func(t time.Time) {
		for len(gaps) > 0 && !gaps[len(gaps)-1].From.Before(t) {
			list.Rows = append(list.Rows, gapRow(gaps[len(gaps)-1], now))
			gaps = gaps[:len(gaps)-1]
		}
	}

	for _, e := range slices.Backward(h.Events) {
		switch {
		case !keep(e):
		case limit == 0:
			list.More++
		default:
			limit--
			addGapsAfter(e.Time)
			// Some events are retained longer than others, so e may predate the complete record.
			if len(gaps) == 1 && gaps[0].From.IsZero() && e.Time.Before(gaps[0].To) {
				list.Rows = append(list.Rows, eventRow{Detail: "The record is incomplete before " + clock(gaps[0].To, now) + "."})
				gaps = nil
			}
			list.Rows = append(list.Rows, rowOf(e, now))
		}
	}

	if list.More > 0 {
		list.Begins = list.Rows[len(list.Rows)-1].Time
		return list
	}
	if h.Next != "" {
		list.Begins = clock(h.Since, now)
	}
	addGapsAfter(time.Time{})
	return list
}

func gapRow(gap history.Event, now time.Time) eventRow {
	if gap.From.IsZero() {
		return eventRow{Detail: "Nothing is recorded before " + clock(gap.To, now) + "."}
	}
	return eventRow{Detail: fmt.Sprintf("Gap: nothing is recorded from %s to %s.", clock(gap.From, now), clock(gap.To, now))}
}

func rowOf(e history.Event, now time.Time) eventRow {
	row := eventRow{
		Time:   eventTime(e, now),
		Owner:  diagnose.Visible(cmp.Or(e.Owner, unnamed)),
		Token:  e.Token.String(),
		Kind:   e.Kind,
		Lock:   lock{Lock: diagnose.Lock{Name: e.Lock, Semaphore: isPermit(e)}},
		Reason: e.Reason,
		Labels: diagnose.LabelsOf(e),
	}

	var details []string
	if e.Kind.Ends() && !e.Acquired.IsZero() && !e.Late {
		details = append(details, "held for "+heldFor(e.Time.Sub(e.Acquired), e.AcquiredLate))
	}

	switch e.Kind {
	case history.Held, history.Acquired:
		if mode, ok := map[keys.Mode]string{keys.Shared: "shared", keys.Permit: "a permit"}[e.Mode]; ok {
			details = append(details, mode)
		}
		if e.User != "" {
			details = append(details, "acquired by user "+keys.BreakValue{User: e.User}.Who())
		}
	case history.Released:
		if e.User != "" {
			details = append(details, "released by user "+keys.BreakValue{User: e.User}.Who())
		}
	case history.Broken:
		if e.Waiting {
			details = append(details, "still waiting")
		}
		row.By = breaker(e)
		details = append(details, "broken by "+row.By)
	case history.Expired:
		details = append(details, "its lease ran out or was revoked")
	case history.Ended:
		details = append(details, "the cause was not recorded")
	case history.Admin:
		row.Owner, row.Token = "", ""
		who := "an anonymous client"
		if e.User != "" {
			who = "user " + keys.BreakValue{User: e.User}.Who()
		}
		details = append(details, who+" "+e.Detail)
	case history.Ran:
		details = append(details, "tick "+e.Tick.Format(time.RFC3339), string(e.Outcome))
	case history.Refused:
		row.Owner = diagnose.Visible(cmp.Or(e.Owner, "unknown"))
		details = append(details, "a write to the fenced key-value store with a stale token")
	}

	row.Detail = strings.Join(details, ", ")
	return row
}

// eventTime formats the time of an event. A member that was catching up knows only an upper bound.
func eventTime(e history.Event, now time.Time) string {
	if e.Late {
		return clock(e.Time, now) + " or earlier"
	}
	return clock(e.Time, now)
}

// breaker says who broke a claim. The name is labeled as a user's or a client's, so that a client cannot pose as an authenticated user.
func breaker(e history.Event) string {
	switch {
	case e.User != "":
		return "user " + keys.BreakValue{User: e.User, By: e.By}.Who()
	case e.By != "":
		return "client " + keys.BreakValue{By: e.By}.Who()
	}
	return "an unidentified client"
}

// Label returns the kind of the event as a capitalized word.
func (r eventRow) Label() string { return capitalize(string(r.Kind)) }

// Warn reports whether the event is one that should not happen.
func (r eventRow) Warn() bool { return slices.Contains(diagnose.UnusualKinds(), r.Kind) }
