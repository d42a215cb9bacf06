package archive

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/history"
)

func atSecond(n int64) time.Time { return time.Unix(n, 0) }

// span returns a span in which revision n is reached at second n.
func span(from, to int64) history.Span {
	return history.Span{From: history.Point{Revision: from, Time: atSecond(from)}, To: history.Point{Revision: to, Time: atSecond(to)}}
}

func grant(revision, seen int64) history.Event {
	late := seen > revision+1
	return history.Event{Kind: history.Acquired, Revision: revision, Token: fencing.Token(revision), Time: atSecond(seen), Late: late}
}

func TestMerge(t *testing.T) {
	type spans = []history.Span
	type events = []history.Event
	for _, test := range []struct {
		name string
		a, b history.Page
		want string
	}{
		{"of two times, the earlier counts",
			history.Page{Spans: spans{span(10, 90)}, Events: events{grant(20, 21), grant(30, 50)}, Complete: true},
			history.Page{Spans: spans{span(10, 90)}, Events: events{grant(20, 20), grant(30, 31)}, Complete: true},
			"from 10: 20@20 30@31"},
		{"a member that caught up takes an older event for part of the period",
			history.Page{Spans: spans{span(2, 90)}, Events: events{grant(5, 50)}, Complete: true},
			history.Page{Spans: spans{span(5, 90)}, Complete: true},
			"from 10:"},
		{"a gap is what no member covers",
			history.Page{Spans: spans{span(10, 20), span(50, 90)}, Complete: true},
			history.Page{Spans: spans{span(10, 30), span(60, 90)}, Complete: true},
			"from 10: gap 30-50"},
		{"a member that is behind adds no gap",
			history.Page{Spans: spans{span(10, 20)}},
			history.Page{Spans: spans{span(15, 90)}, Complete: true},
			"from 10:"},
		{"nobody is current",
			history.Page{Spans: spans{span(10, 20)}},
			history.Page{},
			"from 10: gap 20-90"},
		{"nobody goes back far enough",
			history.Page{Spans: spans{span(40, 90)}, Complete: true},
			history.Page{Spans: spans{span(30, 90)}, Events: events{grant(35, 35)}, Complete: true},
			"from 30: 35@35 gap 0-30"},
		{"a page that is cut ends the others",
			history.Page{Spans: spans{span(40, 90)}, Events: events{grant(50, 50)}, Cut: true, Complete: true},
			history.Page{Spans: spans{span(10, 30)}, Events: events{grant(20, 20)}},
			"from 40: 50@50 cut"},
	} {
		pages := []history.Page{test.a, test.b}
		for range 2 {
			m := Merge(history.Request{Since: atSecond(10), Until: atSecond(90)}, pages, atSecond(100))
			got := fmt.Sprintf("from %d:", m.Start.Time.Unix())
			for _, e := range m.Events {
				got += fmt.Sprintf(" %d@%d", e.Revision, e.Time.Unix())
			}
			for _, gap := range m.Gaps {
				got += fmt.Sprintf(" gap %d-%d", max(gap.From.Unix(), 0), gap.To.Unix())
			}
			if m.Cut {
				got += " cut"
			}

			if got != test.want {
				t.Errorf("%s: got %q, want %q", test.name, got, test.want)
			}
			slices.Reverse(pages)
		}
	}
}

func TestTimeOfAGrant(t *testing.T) {
	page := func(granted int64, late bool) history.Page {
		holder := history.Event{Kind: history.Held, Acquired: atSecond(granted), AcquiredLate: late}
		return history.Page{Spans: []history.Span{span(10, 90)}, Holders: []history.Event{holder}, Complete: true}
	}

	for want, pages := range map[string][]history.Page{
		"5, late: false": {page(8, true), page(5, false)},
		"7, late: true":  {page(8, true), page(7, true)},
	} {
		h := Merge(history.Request{Since: atSecond(10)}, pages, atSecond(90)).Holders[0]
		if got := fmt.Sprintf("%d, late: %t", h.Acquired.Unix(), h.AcquiredLate); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// During an upgrade, only some members record the labels of a break.
func TestMergeKeepsAnyMembersLabels(t *testing.T) {
	plain := history.Event{Revision: 5, Kind: history.Broken, Lock: "a", Token: 2}
	labeled := plain
	labeled.Labels, labeled.MoreLabels = map[string]string{"ticket": "INC-42"}, 1

	got := events([]history.Page{{Events: []history.Event{plain}}, {Events: []history.Event{labeled}}, {Events: []history.Event{plain}}}, 0)
	if len(got) != 1 || got[0].Labels["ticket"] != "INC-42" || got[0].MoreLabels != 1 {
		t.Errorf("got %+v, want one break with its labels", got)
	}
}
