package diagnose

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/internal/engine/core"
	wire "github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// lookBack is how many events before a result are searched for the beginning of a grant. A grant records one event
// for each of its prefix's roughly 15 key ranges, and lock events may be interleaved with them.
const lookBack = 256

// ReadHistory is a human-friendly [history.Read]. The members record an "auth grant" or "auth revoke" as one event
// for each range of keys. ReadHistory returns a single event that names the prefix, and counts it once toward
// the query's limit, which must be set. It exceeds the limit rather than split such an event. Actions that were
// recorded late are put in the order in which they took place, and say when that was.
func ReadHistory(ctx context.Context, c *client.Client, q history.Query) (history.Result, error) {
	space := core.Of(c).Space
	h, err := history.Read(ctx, c, q)
	if err != nil {
		return h, err
	}

	if h.Next != "" && slices.ContainsFunc(h.Events, changesPermission) {
		h, err = fillLimit(ctx, c, space, q, h)
		if err != nil {
			return h, err
		}
	}

	rows := foldPermissions(h.Events, space)
	h.Events = h.Events[:0]
	for _, r := range rows {
		h.Events = append(h.Events, r.Event)
	}
	explainDelays(h.Events)
	return h, nil
}

// maxDelay is how long after an administrative action its record may be stored without counting as late. It allows for an election.
const maxDelay = 5 * time.Second

// explainDelays sorts the actions that were recorded late among themselves, and adds their times to their descriptions.
// Each member stores its own pending records, so records from different members can arrive in any order.
func explainDelays(events []history.Event) {
	var places []int
	var delayed []history.Event
	for i, e := range events {
		if !e.Performed.IsZero() && e.Time.Sub(e.Performed) > maxDelay {
			e.Detail += " (at " + e.Performed.UTC().Format(time.DateTime) + " UTC, recorded late)"
			places = append(places, i)
			delayed = append(delayed, e)
		}
	}

	slices.SortStableFunc(delayed, func(a, b history.Event) int { return a.Performed.Compare(b.Performed) })
	for i, e := range delayed {
		events[places[i]] = e
	}
}

// fillLimit prepends earlier events to a result, until there are enough to reach the query's limit after folding.
func fillLimit(ctx context.Context, c *client.Client, space keys.Space, q history.Query, h history.Result) (history.Result, error) {
	// Read more than enough to find out how many earlier events are missing.
	earlier := q
	earlier.Cursor = h.Next
	missing := 0
	for earlier.Limit = 2 * lookBack; ; earlier.Limit *= 4 {
		before, err := history.Read(ctx, c, earlier)
		if err != nil {
			return h, err
		}
		start := startOfNewest(foldPermissions(slices.Concat(before.Events, h.Events), space), q.Limit)
		if start >= lookBack || before.Next == "" {
			missing = len(before.Events) - start
			break
		}
	}
	if missing <= 0 {
		return h, nil
	}

	// Then read exactly the missing events, because only the members know who held the locks at that point.
	earlier.Limit = missing
	filled, err := history.Read(ctx, c, earlier)
	filled.Events = slices.Concat(filled.Events, h.Events)
	if len(h.Gaps) > 0 && h.Gaps[0].From.IsZero() { // a gap without a start covers all earlier gaps
		filled.Gaps = nil
	}
	filled.Gaps = slices.Concat(filled.Gaps, h.Gaps)
	return filled, err
}

// historyRow is an event that may stand for several. first and last are the indexes of the events that it spans.
type historyRow struct {
	history.Event
	first, last int
}

// startOfNewest returns the index of the event with which the newest n rows begin, without splitting any row.
func startOfNewest(rows []historyRow, n int) int {
	start := rows[len(rows)-1].first
	for i, r := range slices.Backward(rows) {
		if i < len(rows)-n && r.last < start {
			break
		}
		start = min(start, r.first)
	}
	return start
}

// foldPermissions replaces the events of each grant or revocation with one row, in the place of the last of
// them. Events that do not add up to exactly a prefix stay as they are.
func foldPermissions(events []history.Event, space keys.Space) []historyRow {
	type action struct{ user, change string }
	type pending struct {
		ranges  []keys.Range
		indexes []int // the index of each range's event
	}

	unfolded := map[action]pending{}
	folded := map[int]bool{} // the indexes of the events that a later row stands for
	rows := make([]historyRow, 0, len(events))
	for i, e := range events {
		rows = append(rows, historyRow{Event: e, first: i, last: i})
		change := wire.PermissionOf(&e)
		if change.Summary == "" {
			continue
		}

		key := action{e.User, change.Summary}
		p := pending{append(unfolded[key].ranges, change.Range()), append(unfolded[key].indexes, i)}
		unfolded[key] = p

		prefix, n := trailingPrefix(p.ranges, space)
		if n == 0 {
			continue
		}

		delete(unfolded, key)
		parts := p.indexes[len(p.indexes)-n:]
		for _, part := range parts[:n-1] {
			folded[part] = true
		}

		rows[i].first = parts[0]
		rows[i].Detail = fmt.Sprintf("%s to the prefix %q", change.Summary, prefix)
		if prefix == "" {
			rows[i].Detail = change.Summary + " to all locks"
		}
	}

	return slices.DeleteFunc(rows, func(r historyRow) bool { return folded[r.last] })
}

// trailingPrefix returns the prefix whose ranges are the last n of ranges, in any order. If there is none, n is 0.
func trailingPrefix(ranges []keys.Range, space keys.Space) (prefix string, n int) {
	const maxRanges = 64 // more than any prefix has
	for _, r := range ranges[max(len(ranges)-maxRanges, 0):] {
		prefix, ok := space.PrefixOf(r)
		if !ok {
			continue
		}

		want := space.Ranges(prefix)
		last := ranges[max(len(ranges)-len(want), 0):]
		if !slices.ContainsFunc(want, func(part keys.Range) bool { return !slices.Contains(last, part) }) {
			return prefix, len(last)
		}
	}
	return "", 0
}

func changesPermission(e history.Event) bool {
	return e.Action == "role-grant-permission" || e.Action == "role-revoke-permission"
}

// UnusualKinds returns the kinds of events that should not happen. Each shows that a holder has lost its lock.
func UnusualKinds() []history.Kind {
	return []history.Kind{history.Broken, history.Expired, history.Refused}
}
