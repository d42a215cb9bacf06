package archive

import (
	"cmp"
	"slices"
	"time"

	"github.com/fencelock/fencelock/internal/wire/history"
)

// Merged is what several members know about one request. Its fields are those of history.Result.
type Merged struct {
	Start       history.Point // the point in the history that Holders describes
	Holders     []history.Event
	MoreHolders bool
	Events      []history.Event
	Gaps        []history.Gap
	Cut         bool // there may be events of the period at or before Start
	Thinned     bool // a later tier may have some of the events before Start
}

// Merge combines the members' answers to a request. The result does not depend on their order.
func Merge(req history.Request, pages []history.Page, now time.Time) Merged {
	end := cmp.Or(req.Until, now)
	var begins time.Time
	first := int64(1)
	thinned := slices.ContainsFunc(pages, func(p history.Page) bool { return p.Thinned })
	for _, p := range pages {
		begins = earlier(begins, p.Begins)
		first = max(first, p.First)
	}

	pages = slices.DeleteFunc(slices.Clone(pages), func(p history.Page) bool { return len(p.Spans) == 0 })
	if len(pages) == 0 {
		if begins.After(end) {
			end = begins
		}
		return Merged{Start: history.Point{Time: end}, Gaps: []history.Gap{{To: end}}, Thinned: thinned}
	}
	slices.SortFunc(pages, func(a, b history.Page) int { return cmp.Compare(a.Member, b.Member) })

	base := firstPage(req, pages)
	start := base.Spans[0].From
	m := Merged{Start: start, Holders: slices.Clone(base.Holders), MoreHolders: base.MoreHolders, Cut: base.Cut, Thinned: thinned}
	switch {
	case base.Cut:
	case !start.Time.After(req.Since), start.Revision <= first: // nothing precedes a store's first revision
		m.Start.Time = req.Since
	default:
		m.Gaps = []history.Gap{{To: start.Time}}
	}

	later, heldAfter := gaps(pages, start, end)
	m.Gaps = append(m.Gaps, later...)
	m.Events = append(events(pages, start.Revision), heldAfter...)
	slices.SortStableFunc(m.Events, order)
	m.dateAcquisitions(pages)
	return m
}

// dateAcquisitions fills in the acquisition times of the holders and of the claims that end. Members see an
// acquisition at different times, and a new member may not have seen it at all.
func (m *Merged) dateAcquisitions(pages []history.Page) {
	seen := map[history.ClaimID]sighting{}
	for _, p := range pages {
		for _, e := range slices.Concat(p.Holders, p.Events) {
			if !e.Acquired.IsZero() {
				seen[e.Claim()] = better(seen[e.Claim()], sighting{e.Acquired, e.AcquiredLate})
			}
		}
	}

	for _, list := range [][]history.Event{m.Holders, m.Events} {
		for i, e := range list {
			switch s, ok := seen[e.Claim()]; {
			case e.Kind == history.Acquired:
				seen[e.Claim()] = sighting{e.Time, e.Late}
			case e.Kind != history.Refused && e.Kind != history.Ran && ok:
				list[i].Acquired, list[i].AcquiredLate = s.time, s.late
			}
		}
	}
}

// sighting is when one member saw an event.
type sighting struct {
	time time.Time
	late bool
}

// better returns the better of two sightings of one event. It prefers an exact time to an upper bound, and otherwise
// the earlier time, since no member sees an event before it happens. a may be zero.
func better(a, b sighting) sighting {
	if a.time.IsZero() || (a.late && !b.late) || (a.late == b.late && b.time.Before(a.time)) {
		return b
	}
	return a
}

// firstPage returns the page whose first span starts the result. Among the pages that reach back far enough, it picks the
// one that starts last, because a member that was catching up counts older events as part of the period, and a truncated
// page omits earlier events. If no page reaches back far enough, it picks the one that starts first.
func firstPage(req history.Request, pages []history.Page) history.Page {
	reaching := slices.DeleteFunc(slices.Clone(pages), func(p history.Page) bool {
		return !p.Cut && p.Spans[0].From.Time.After(req.Since)
	})
	direction := 1
	if len(reaching) > 0 {
		pages, direction = reaching, -1
	}

	return slices.MinFunc(pages, func(a, b history.Page) int {
		from, other := a.Spans[0].From, b.Spans[0].From
		return cmp.Or(direction*cmp.Compare(from.Revision, other.Revision), from.Time.Compare(other.Time))
	})
}

// gaps returns the periods between start and end that no span covers, by revision or by time, and the holders at the
// end of each such period. A span ends with its last event, but its member may have watched for longer.
func gaps(pages []history.Page, start history.Point, end time.Time) (found []history.Gap, heldAfter []history.Event) {
	var spans []history.Span
	complete := false
	for _, p := range pages {
		spans = append(spans, p.Spans...)
		complete = complete || p.Complete
	}
	slices.SortStableFunc(spans, func(a, b history.Span) int { return cmp.Compare(a.From.Revision, b.From.Revision) })

	covered := start
	for _, s := range spans {
		if s.From.Revision > covered.Revision && s.From.Time.After(covered.Time) {
			found = append(found, history.Gap{From: covered.Time, To: s.From.Time})
			heldAfter = append(heldAfter, s.Holders...)
		}
		covered.Revision = max(covered.Revision, s.To.Revision)
		if s.To.Time.After(covered.Time) {
			covered.Time = s.To.Time
		}
	}

	if !complete {
		found = append(found, history.Gap{From: earlier(covered.Time, end), To: end})
	}
	return found, heldAfter
}

// events returns the events after a revision, without duplicates. Each gets the best time that any member has for it.
func events(pages []history.Page, after int64) []history.Event {
	var all []history.Event
	for _, p := range pages {
		all = append(all, p.Events...)
	}
	slices.SortStableFunc(all, order)

	var merged []history.Event
	for len(all) > 0 {
		e := all[0]
		var seen sighting
		for ; len(all) > 0 && order(all[0], e) == 0; all = all[1:] {
			seen = better(seen, sighting{all[0].Time, all[0].Late})
			e.Owner = cmp.Or(e.Owner, all[0].Owner) // a member may have forgotten whose write was refused

			// The files that an earlier release has stored have no labels on a loss, but another member's may.
			if len(e.Labels) == 0 && e.MoreLabels == 0 {
				e.Labels, e.MoreLabels = all[0].Labels, all[0].MoreLabels
			}
		}

		if e.Revision > after {
			e.Time, e.Late = seen.time, seen.late
			merged = append(merged, e)
		}
	}
	return merged
}

// order sorts events by revision. Within a revision, the ends of claims and runs come before acquisitions. It returns 0
// for two members' records of the same event.
func order(a, b history.Event) int {
	phase := func(e history.Event) int {
		switch e.Kind {
		case history.Ran:
			return 1
		case history.Acquired:
			return 2
		case history.Refused:
			return 3
		}
		return 0
	}

	return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(phase(a), phase(b)),
		cmp.Compare(a.Lock, b.Lock), cmp.Compare(a.Token, b.Token), cmp.Compare(a.Mode, b.Mode))
}

// earlier returns the earlier of two times, ignoring a zero time.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}
