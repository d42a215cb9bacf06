package console

import (
	"cmp"
	"errors"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
)

// historyTimeout limits each of the page's two reads.
const historyTimeout = 8 * time.Second

// maxCountAge is the age up to which a count is described as covering "the last 24 hours", rather than "the 24 hours before" a time.
const maxCountAge = 5 * time.Second

// maxNamedPrefixes is the maximum number of prefixes that a headline lists.
const maxNamedPrefixes = 5

// historyPage is the data for the page that shows the history of a lock or a prefix.
type historyPage struct {
	Headline, Subline string

	// The state of the form.
	Of, At, Zone   string
	Periods, Shows []option
	Prefixes       []filter // the prefixes that the viewer may read, if there are several

	Below *filter // the prefix that the viewer may have meant by a name that has no events

	Read    bool       // the history has been read
	Held    *eventList // the holders at the moment that the viewer has picked
	Events  eventList
	Earlier string // the address of the page with earlier events

	kinds []history.Kind // the kinds of events that the viewer has picked; nil for all

	// Either one name is searched, or some prefixes.
	name     string
	searched []string
}

// NotesOtherFences reports whether the viewer may be looking for writes that other fences have refused.
func (p *historyPage) NotesOtherFences() bool {
	return slices.Contains(p.kinds, history.Refused) || (p.kinds == nil && p.Events.ShowsLoss())
}

// option is a choice in the page's form.
type option struct {
	Value, Name string
	Chosen      bool
}

// choose selects and returns the option with the given value. The default is the first option.
func choose(options []option, value string) option {
	i := max(slices.IndexFunc(options, func(o option) bool { return o.Value == value }), 0)
	options[i].Chosen = true
	return options[i]
}

// historyLink returns the address of the history of a name or prefix, even of one that would be trimmed if it were typed.
func historyLink(of string) string {
	query := url.Values{"of": {of}}
	if diagnose.Trim(of) != of {
		query.Set("exact", "1")
	}
	return Path + "/history?" + query.Encode()
}

func (c *Console) historyPage(v *viewer, s *snapshot, f *frame) error {
	p := &historyPage{
		Of:   v.FormValue("of"),
		At:   v.FormValue("at"),
		Zone: s.at.Format("MST"),
		Periods: []option{
			{Value: "24h", Name: "24 hours"},
			{Value: "1h", Name: "60 minutes"},
			{Value: "168h", Name: "7 days"},
			{Value: "720h", Name: "30 days"},
			{Value: "8760h", Name: "365 days"},
		},
		Shows: []option{{Name: "All events"}, {Value: "breaks", Name: "Breaks"}, {Value: "unusual", Name: "Breaks, expiries, refusals"}},
	}
	if v.FormValue("exact") == "" {
		p.Of = diagnose.Trim(p.Of)
	}
	f.Template = "history"
	f.Title = strings.TrimSpace("History " + p.Of)
	f.Page = p

	if len(v.prefixes) > 1 {
		for _, prefix := range v.prefixes {
			p.Prefixes = append(p.Prefixes, filter{Name: prefix, Link: historyLink(prefix)})
		}
	}
	p.chooseSubject(v.prefixes)
	if slices.Equal(p.searched, []string{""}) { // administrative actions do not belong to any lock
		p.Shows = append(p.Shows, option{Value: "admin", Name: "Administrative actions"})
	}

	period := choose(p.Periods, v.FormValue("period"))
	show := choose(p.Shows, v.FormValue("show"))
	q, err := p.query(period)
	if err != nil {
		p.Headline = capitalize(err.Error()) + "."
		return nil
	}

	if p.At != "" {
		moment := q
		moment.Since = q.Until
		c.readHistory(v.Context(), &v.moment, moment, historyTimeout, p.searched...)
	}

	q.Cursor = v.FormValue("cursor")
	q.Limit = maxRows
	q.Brief = true
	counted := diagnose.UnusualKinds()
	switch show.Value {
	case "breaks":
		counted = []history.Kind{history.Broken}
	case "admin":
		counted = []history.Kind{history.Admin}
	}
	if show.Value != "" {
		q.Kinds = counted
		p.kinds = counted
	}

	c.readHistory(v.Context(), &v.period, q, historyTimeout, p.searched...)
	if auth.NeedsLogin(v.period.err) {
		return v.period.err
	}
	if !v.period.known() {
		p.Headline = v.period.fault(s.at)
		return nil
	}

	p.Read = true
	all := func(history.Event) bool { return true }
	p.Events = v.period.list(all, 2*maxRows, s.at) // the events of a revision may exceed the query's limit
	p.Events.ShowLocks = q.Name == ""
	if p.name != "" && len(v.period.Events)+len(v.period.Holders) == 0 {
		p.Below = &filter{Name: p.name + "/", Link: changeQuery(v, "of", p.name+"/")}
	}

	if v.period.Next != "" {
		p.Earlier = changeQuery(v, "cursor", v.period.Next)
	}

	switch {
	case p.At == "":
		whole := c.readWholePeriod(v, q, counted, historyTimeout, p.searched...)
		p.describePeriod(whole, counted, period, s.at)
		if p.Events.Fault == "" && len(whole.Failures) > 0 {
			p.Events.Fault = whole.fault(s.at)
		}
	case v.moment.known():
		p.describeMoment(&v.moment, q, s.at)
	default:
		p.Headline = "The holders at " + clock(q.Until, s.at) + " could not be read."
	}
	return nil
}

// changeQuery returns the address of the viewer's page with one field changed.
func changeQuery(v *viewer, field, value string) string {
	query := v.URL.Query()
	query.Set(field, value)
	return Path + "/history?" + query.Encode()
}

// chooseSubject decides what to search. If the viewer may not read what the form asks for, but some prefixes below it, the
// page searches those.
func (p *historyPage) chooseSubject(readable []string) {
	prefix := p.Of
	if prefix != "" && !strings.HasSuffix(prefix, "/") {
		prefix += "/"
	}

	own := slices.DeleteFunc(slices.Clone(readable), func(r string) bool { return !strings.HasPrefix(r, prefix) })
	mayRead := slices.ContainsFunc(readable, func(r string) bool { return strings.HasPrefix(p.Of, r) })
	switch {
	case !mayRead && len(own) > 0:
		p.searched = own
	case p.Of == prefix:
		p.searched = []string{prefix}
	default:
		p.name = p.Of
	}
}

// subject names what was searched, as in " under orders/". It is empty for all locks.
func (p *historyPage) subject() string {
	switch last := len(p.searched) - 1; {
	case p.name != "":
		return " for the lock " + p.name
	case last < 0 || p.searched[0] == "":
		return ""
	case last == 0:
		return " under " + p.searched[0]
	case last < maxNamedPrefixes:
		return " under " + strings.Join(p.searched[:last], ", ") + " and " + p.searched[last]
	case p.Of != "":
		return " under your " + thousands(len(p.searched)) + " prefixes in " + strings.TrimSuffix(p.Of, "/") + "/"
	}
	return " under your " + thousands(len(p.searched)) + " prefixes"
}

// query converts the form's fields into a query. If several prefixes are searched, it names only the first.
func (p *historyPage) query(period option) (history.Query, error) {
	q := history.Query{Name: p.name}
	if p.name == "" {
		q.Prefix = p.searched[0]
	}
	if err := fencing.CheckPrefix(p.Of); err != nil {
		return q, err
	}

	if p.At != "" {
		var err error
		q.Until, err = time.ParseInLocation("2006-01-02T15:04:05", p.At, time.Local)
		if err != nil { // browsers leave out seconds that are zero
			q.Until, err = time.ParseInLocation("2006-01-02T15:04", p.At, time.Local)
		}
		if err != nil || q.Until.Year() < 1970 || q.Until.After(time.Now()) {
			return q, errors.New("pick a time in the past, or leave the field empty")
		}
	}

	length, _ := time.ParseDuration(period.Value) // one of the page's own options
	q.Since = cmp.Or(q.Until, time.Now()).Add(-length)
	return q, nil
}

// describeMoment lists who held the locks at the end of the period.
func (p *historyPage) describeMoment(moment *cachedHistory, q history.Query, now time.Time) {
	p.Held = &eventList{ShowLocks: q.Name == "", More: max(len(moment.Holders)-maxRows, 0)}
	holders := slices.SortedStableFunc(slices.Values(moment.Holders), func(a, b history.Event) int {
		return diagnose.CompareNames(a.Lock, b.Lock)
	})
	for _, h := range holders[:len(holders)-p.Held.More] {
		row := rowOf(h, now)
		row.Time = "unknown"
		if !h.Acquired.IsZero() {
			row.Time = eventTime(history.Event{Time: h.Acquired, Late: h.AcquiredLate}, now)
		}
		p.Held.Rows = append(p.Held.Rows, row)
	}

	at := "At " + clock(q.Until, now) + ", "
	switch n := len(moment.Holders); {
	case len(moment.Gaps) > 0:
		p.Headline = "The holders at " + clock(q.Until, now) + " are not known."
		if n > 0 {
			p.Subline = "The history has a gap. These were the holders when the gap began."
		}
	case moment.MoreHolders:
		p.Headline = at + "there were more than " + thousands(n) + " holders" + p.subject() + "."
	case n == 0 && q.Name == "":
		p.Headline = at + "nothing was locked" + p.subject() + "."
	case n == 0:
		p.Headline = at + q.Name + " was free."
	case n == 1:
		p.Headline = at + p.Held.Rows[0].Owner + " held " + moment.Holders[0].Lock + "."
	case q.Name == "":
		p.Headline = at + "there were " + thousands(n) + " holders" + p.subject() + "."
	default:
		p.Headline = at + q.Name + " had " + thousands(n) + " holders."
	}
}

// describePeriod counts the events of the given kinds. The headline names the period only if the count covers the whole period.
func (p *historyPage) describePeriod(read *cachedHistory, kinds []history.Kind, period option, now time.Time) {
	if !read.known() && !read.timedOut() {
		p.Headline = "Events in the last " + period.Name + " could not be counted."
		p.Subline = capitalize(read.cause())
		return
	}
	if !read.known() {
		p.Headline = "Events in the last " + period.Name + " could not be counted in time."
		p.Subline = "Try a shorter period."
		return
	}

	covered := "in the last " + period.Name
	until := ""
	if now.Sub(read.at) > maxCountAge {
		covered = "in the " + period.Name + " before " + clock(read.at, now)
		until = ", as of " + clock(read.at, now)
	}

	// The time of an event that was recorded late is only an upper bound, so the event may precede the period.
	late := slices.ContainsFunc(read.Events, func(e history.Event) bool { return e.Late && slices.Contains(kinds, e.Kind) })
	events, gaps := read.Events, read.Gaps
	switch {
	case len(gaps) > 0 && gaps[0].From.IsZero():
		covered = "since " + clock(gaps[0].To, now) + until
		var earlier []history.Event // events that were retained longer than the rest of the history
		for ; len(events) > 0 && events[0].Time.Before(gaps[0].To); events = events[1:] {
			earlier = append(earlier, events[0])
		}
		switch {
		case slices.ContainsFunc(earlier, func(e history.Event) bool { return slices.Contains(kinds, e.Kind) }):
			p.Subline = "The record before that is incomplete, and has at least " + summarize(earlier, kinds) + "."
		case len(earlier) > 0:
			p.Subline = "The record before that is incomplete."
		case !late:
			p.Subline = "Nothing is recorded before that."
		}
		gaps = gaps[1:]
	case read.Next != "":
		covered = "since " + clock(read.Since, now) + until
		p.Subline = "There are too many events to count any further back."
	}

	if late || len(gaps) > 0 {
		covered = "recorded " + covered
	}
	if late {
		p.Subline = strings.TrimSpace("Events that were recorded late may have happened earlier. " + p.Subline)
	}
	if len(gaps) > 0 {
		covered += ", but the history has " + count(len(gaps), "gap", "gaps")
	}

	p.Headline = summarize(events, kinds) + p.subject() + " " + covered + "."
}

// summarize counts the events of the given kinds, as in "1 break, 2 expiries" or "No breaks".
func summarize(events []history.Event, kinds []history.Kind) string {
	nouns := map[history.Kind]struct{ one, many string }{
		history.Broken:  {"break", "breaks"},
		history.Expired: {"expiry", "expiries"},
		history.Refused: {"refused write", "refused writes"},
		history.Admin:   {"administrative action", "administrative actions"},
	}

	counts := map[history.Kind]int{}
	for _, e := range events {
		counts[e.Kind]++
	}

	var found, absent []string
	for _, kind := range kinds {
		if n := counts[kind]; n > 0 {
			found = append(found, count(n, nouns[kind].one, nouns[kind].many))
		} else {
			absent = append(absent, nouns[kind].many)
		}
	}

	switch last := len(absent) - 1; {
	case len(found) > 0:
		return strings.Join(found, ", ")
	case last > 0:
		return "No " + strings.Join(absent[:last], ", ") + " or " + absent[last]
	}
	return "No " + absent[0]
}

// EventsHeading returns the heading above the table of events.
func (p *historyPage) EventsHeading() string {
	if p.Held != nil {
		return "Events up to that time"
	}
	return "Events"
}

// EventsCaption says how the events are ordered, and whether earlier events were cut off.
func (p *historyPage) EventsCaption() string {
	if p.Events.Begins != "" {
		return "Newest first. This page goes back only to " + p.Events.Begins
	}
	return "Newest first"
}
