package demo

import (
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"
)

// Each run is a panel in which time runs from top to bottom. It is narrow enough for a
// phone and can be used on its own as an SVG file. Each event is a row.
const (
	firstRow  = 88
	rowHeight = 34
	accountAt = 312
	fenceAt   = 284
)

type panel struct {
	Title, Verdict string
	Lost, Fenced   bool
	Height, Card   int // of the picture and its frame
	Bars           []bar
	Rows           []row
}

// bar is a period in which a worker holds the lock, only believes that it holds it, or is
// paused.
type bar struct {
	Class          string
	X, Y, H, TextY int
	Text           string
}

// row is an event with its time and, if it reads or writes the account, an arrow.
type row struct {
	Y, TextY, From, To int
	Time, Class, Label string
	Balance            int // after a write; 0: no change
}

// WriteHTML draws the runs on an HTML page without external resources.
func (r Report) WriteHTML(w io.Writer) error {
	page := struct {
		Opening, AddA, AddB int
		Panels              []panel
	}{openingBalance, addA, addB, nil}
	for i, result := range r.Cases {
		page.Panels = append(page.Panels, result.panel(i+1))
	}
	if err := template.Must(template.New("page").Parse(pageText)).Execute(w, page); err != nil {
		return fmt.Errorf("draw the runs: %w", err)
	}
	return nil
}

func (r Result) panel(number int) panel {
	s := scenario{r.Case, r.Fenced}
	p := panel{Title: fmt.Sprintf("%d. %s; %s", number, s.protection(), s.description()), Lost: r.UpdateLost, Fenced: r.Fenced}
	p.Height = yOf(len(r.events)) - 10
	p.Card = p.Height - 2
	p.Verdict = fmt.Sprintf("%d, as it should be: nothing is lost", r.Balance)
	if r.UpdateLost {
		p.Verdict = fmt.Sprintf("%d instead of %d: %s is lost", r.Balance, r.Due, r.lost())
	}
	for i, e := range r.events {
		p.Rows = append(p.Rows, r.row(i, e))
		switch e.Kind {
		case eventRead:
			p.Bars = append(p.Bars, r.holds(i, e)...)
		case eventPaused:
			p.Bars = append(p.Bars, newBar("paused", e.Who, i, r.next(i, e.Who, eventResumed), "paused"))
		case eventResumed, eventWritten, eventRefused:
		}
	}
	slices.SortStableFunc(p.Bars, func(a, b bar) int { // draw pauses on top
		return len(a.Text) - len(b.Text)
	})
	return p
}

func yOf(event int) int { return firstRow + event*rowHeight }

func xOf(who string) int {
	if who == "A" {
		return 62
	}
	return 134
}

func newBar(class, who string, from, to int, text string) bar {
	y := yOf(from)
	return bar{Class: class, X: xOf(who), Y: y, H: yOf(to) - y, TextY: (y + yOf(to)) / 2, Text: text}
}

// next returns the first event after i of one of these kinds; who may be empty.
func (r Result) next(i int, who string, kinds ...eventKind) int {
	for j := i + 1; j < len(r.events); j++ {
		if e := r.events[j]; slices.Contains(kinds, e.Kind) && (who == "" || e.Who == who) {
			return j
		}
	}
	return len(r.events)
}

// holds returns the bars of a lock from its grant to the worker's write. After the next
// grant, the worker only believes that it holds the lock.
func (r Result) holds(i int, e event) []bar {
	end := r.next(i, e.Who, eventWritten, eventRefused)
	overtaken := r.next(i, "", eventRead)
	if overtaken >= end {
		return []bar{newBar(e.Who, e.Who, i, end, "")}
	}
	return []bar{newBar(e.Who, e.Who, i, overtaken, ""), newBar(e.Who+" stale", e.Who, overtaken, end, "")}
}

func (r Result) row(i int, e event) row {
	y := yOf(i)
	drawn := row{Y: y, TextY: y - 5, From: xOf(e.Who) + 28, To: accountAt, Time: seconds(e.At), Class: "plain"}
	switch e.Kind {
	case eventRead:
		drawn.Label = fmt.Sprintf("reads %d", e.Balance)
	case eventWritten:
		drawn.Label = fmt.Sprintf("writes %d", e.Balance)
		drawn.Balance = e.Balance
		switch {
		case r.UpdateLost && i == len(r.events)-1:
			drawn.Class = "lost"
		case r.UpdateLost:
			drawn.Class = "plain strike" // the last write overwrites it
		}
	case eventRefused:
		drawn.Label = "refused"
		drawn.Class = "refused"
		drawn.To = fenceAt
	case eventPaused, eventResumed:
		drawn.To = 0
	}
	return drawn
}

//go:embed picture.html
var pageText string
