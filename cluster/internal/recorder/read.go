package recorder

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"math"
	"os"
	"slices"

	"github.com/segmentio/encoding/json" // a query decodes whole segments, and this is faster than encoding/json and its v2

	"github.com/fencelock/fencelock/internal/wire/history"
)

const (
	// A page is cut once this many bytes of segments have been searched, or decoded: about 0.2 s of work.
	maxSearched = 128 << 20
	maxDecoded  = 8 << 20

	maxKinds = 64 // limits the kinds in a request, since each line is compared with all of them
)

// selection says which lines a reader wants.
type selection struct {
	since, until []byte // formatted with timeLayout
	through      int64  // the last revision
	recorded     int64  // lines beyond this revision may be half written

	kinds []history.Kind           // if empty, all kinds
	mark  []byte                   // occurs in the line of each wanted event that names a lock
	wants func(history.Event) bool // filters the lines that contain the mark, once they are decoded
}

func selectAll() selection {
	return selection{
		until:    []byte("~"),
		through:  math.MaxInt64,
		recorded: math.MaxInt64,
		mark:     []byte(`,"lock":`),
		wants:    func(history.Event) bool { return true },
	}
}

// selectFor returns the selection for a request, limited to the events that are visible to the caller.
func selectFor(req history.Request, visible func(history.Event) bool) selection {
	s := selectAll()
	s.since = appendTime(nil, req.Since)
	s.wants = func(e history.Event) bool { return req.Tier.Keeps(e) && visible(e) }
	s.kinds = req.Kinds
	if req.Through > 0 {
		s.through = req.Through
	} else if !req.Until.IsZero() {
		s.until = appendTime(nil, req.Until)
	}

	if req.Name != "" {
		s.mark = appendJSON(s.mark, req.Name)
	} else if req.Prefix != "" {
		s.mark = bytes.TrimSuffix(appendJSON(s.mark, req.Prefix), []byte{'"'})
	}
	return s
}

// mayWant reports whether a line is worth decoding.
func (s *selection) mayWant(l line) bool {
	isKind := func(kind history.Kind) bool { return string(kind) == string(l.kind) }
	return (len(s.kinds) == 0 || slices.ContainsFunc(s.kinds, isKind)) && (isKind(history.Admin) || bytes.Contains(l.text, s.mark))
}

// part is the result of scanning one segment for a selection.
type part struct {
	begun   bool // the segment's list of holders is complete; otherwise the other fields are meaningless
	span    history.Span
	holders holders // the holders as of span.From
	events  []history.Event
	decoded int // number of bytes decoded

	torn    bool // the scan ended at a damaged line
	stopped bool // the segment has lines after the selection
	late    bool // the first such line was recorded late, so its true time may be within the selection
}

// scan reads a segment up to the end of a selection.
func scan(text []byte, s selection) part {
	p := part{holders: holders{}}
	var from, to line
	for text := range bytes.Lines(text) {
		l, ok := parseLine(text)
		if !ok {
			p.torn = true
			break
		}
		if p.begun && l.revision > s.recorded {
			break
		}
		if p.begun && (l.revision > s.through || bytes.Compare(l.time, s.until) > 0) {
			p.stopped, p.late = true, l.late && l.revision <= s.through
			break
		}

		var e *history.Event // stays nil for most lines, which are not decoded
		wanted := s.mayWant(l)
		if wanted {
			p.decoded += len(text)
			e = new(history.Event)
			if json.Unmarshal(text, e) != nil {
				p.torn = true
				break
			}
			wanted = s.wants(*e)
		}

		before := !p.begun || (len(p.events) == 0 && bytes.Compare(l.time, s.since) <= 0)
		switch {
		case wanted && before:
			p.holders.apply(*e)
		case wanted:
			p.events = append(p.events, *e)
		}
		if before {
			from = l
		}
		to = l
		p.begun = p.begun || !l.held
	}

	p.span = history.Span{From: from.point(), To: to.point()}
	return p
}

// keepNewest drops the part's oldest events until n are left, or more if that would split a revision.
// It reports whether it has dropped any.
func (p *part) keepNewest(n int) (dropped bool) {
	first := max(len(p.events)-max(n, 0), 0)
	for 0 < first && first < len(p.events) && p.events[first-1].Revision == p.events[first].Revision {
		first--
	}

	for _, e := range p.events[:first] {
		p.holders.apply(e)
		p.span.From = history.Point{Revision: e.Revision, Time: e.Time}
	}
	p.events = p.events[first:]
	return first > 0
}

// read answers a request from the segments in dir, the newest first. live is the recorder's progress, or nil.
// upToDate means that live includes everything that happened before the request arrived.
func read(ctx context.Context, dir string, req history.Request, s selection, live *progress, upToDate bool) (history.Page, error) {
	all, err := listTiers(dir, history.LastTier)
	if err != nil {
		return history.Page{}, err
	}

	thinned := func(seg segment) bool { return seg.tier > req.Tier }
	page := history.Page{Thinned: slices.ContainsFunc(all, thinned)}
	all = slices.DeleteFunc(all, thinned)
	if len(all) > 0 {
		page.Begins = all[0].Time
	}

	if live != nil {
		s.recorded = live.revision
	}
	all = slices.DeleteFunc(all, func(seg segment) bool {
		return seg.Revision >= s.through || bytes.Compare(appendTime(nil, seg.Time), s.until) > 0 ||
			(live != nil && seg.compare(live.segment) > 0)
	})

	var oldest part
	oldestHolders := func() []history.Event {
		if len(s.kinds) > 0 { // the skipped events have changed the holders
			return nil
		}
		list := oldest.holders.sorted()
		if len(list) > history.MaxPage {
			list, page.MoreHolders = list[:history.MaxPage], true
		}
		for i := range list {
			list[i].Time, list[i].Revision = oldest.span.From.Time, oldest.span.From.Revision
		}
		return list
	}

	searched, decoded := 0, 0
	for _, seg := range slices.Backward(all) {
		if searched >= maxSearched || decoded >= maxDecoded {
			page.Cut = true
			break
		}

		text, err := os.ReadFile(seg.path(dir))
		if errors.Is(err, fs.ErrNotExist) { // the segment was just pruned
			continue
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			return history.Page{}, err
		}

		p := scan(text, s)
		if !p.begun {
			continue
		}
		searched += len(text)
		decoded += p.decoded

		if len(page.Spans) == 0 {
			if live != nil && seg.compare(live.segment) == 0 && !p.stopped && !p.torn {
				p.span.To = history.Point{Revision: live.revision, Time: live.current.UTC()}
				page.Complete = upToDate
			}
			page.Complete = page.Complete || (p.stopped && !p.late) || p.span.To.Revision >= s.through
			if page.Complete && !req.Until.IsZero() {
				p.span.To.Time = req.Until
			}
		} else if p.span.To.Revision < oldest.span.From.Revision {
			page.Spans[0].Holders = oldestHolders()
		}

		page.Cut = p.keepNewest(req.Limit - len(page.Events))
		page.Events = slices.Concat(p.events, page.Events)
		page.Spans = slices.Insert(page.Spans, 0, p.span)
		oldest = p
		if page.Cut && req.Brief {
			page.MoreHolders = page.MoreHolders || (len(s.kinds) == 0 && len(p.holders) > 0)
			return page, nil
		}
		if page.Cut || !seg.Time.After(req.Since) {
			break
		}
	}

	page.Holders = oldestHolders()
	return page, nil
}
