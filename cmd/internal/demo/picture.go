package demo

import (
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"
)

// Each run is a panel in which time runs from top to bottom, with the balance between the
// two workers. It is narrow enough for a phone and can be used on its own as an SVG file.
// Each event is a row. To redraw the README's two panels:
//
//	go test -tags long ./cmd/internal/demo -run Picture -update
const (
	firstRow  = 128
	rowHeight = 46
	middle    = 200 // the x coordinate of the panel's center
	barWidth  = 22

	// These are distances from the middle.
	toBalance = 28
	toCross   = 41
	toLabel   = 104
	toWorker  = 168
)

type panel struct {
	Title, Verdict string
	AddA, AddB     int
	Lost, Fenced   bool
	Height, Card   int // the heights of the picture and of its frame
	Column         int // the height of the balance's column
	Bars           []bar
	Rows           []row
}

// bar is a period in which a worker holds the lock, or is paused.
type bar struct {
	Class   string
	X, Y, H int
}

// row is an event, with an arrow if it reads or writes the account.
type row struct {
	Class        string
	X, Y         int    // the position of the labels
	From, To     int    // the x coordinates of the arrow's ends, or 0 if there is no arrow
	Head         int    // the arrowhead's length; negative if it points to the right
	Above, Below string // the labels
	Balance      int    // the balance after the event, or 0 if it is not shown
	Fence        string // why the write was refused, if it was; the arrow then ends in a cross outside the fence
}

// WriteHTML draws the runs on an HTML page without external resources.
func (r Report) WriteHTML(w io.Writer) error {
	page := struct {
		Opening, AddA, AddB int
		Panels              []panel
	}{openingBalance, addA, addB, nil}

	rows := 0
	for _, result := range r.Cases {
		page.Panels = append(page.Panels, result.panel())
		rows = max(rows, len(page.Panels[len(page.Panels)-1].Rows))
	}
	for i := range page.Panels { // panels side by side have the same height
		page.Panels[i].Height = yOf(rows) - 8
		page.Panels[i].Card = yOf(rows) - 10
	}

	if err := template.Must(template.New("page").Parse(pageText)).Execute(w, page); err != nil {
		return fmt.Errorf("draw the runs: %w", err)
	}
	return nil
}

func (r Result) panel() panel {
	p := panel{
		Title:   "With a " + scenario{r.Case, r.Fenced}.protection(),
		Verdict: fmt.Sprintf("%d, as it should be: nothing is lost", r.Balance),
		AddA:    addA,
		AddB:    addB,
		Lost:    r.UpdateLost,
		Fenced:  r.Fenced,
	}
	if r.UpdateLost {
		p.Verdict = fmt.Sprintf("%d instead of %d: %s is gone", r.Balance, r.Due, r.lost())
	}

	// A worker writes as soon as it resumes. B pauses only to let A write first.
	r.events = slices.DeleteFunc(slices.Clone(r.events), func(e event) bool {
		return e.Kind == eventResumed || (e.Kind == eventPaused && e.Who == "B")
	})

	p.Column = len(r.events)*rowHeight - 6
	for i, e := range r.events {
		p.Rows = append(p.Rows, r.row(i, e))
		top, bottom := yOf(i), yOf(r.next(i, e.Who, eventWritten, eventRefused))
		x := middle + side(e.Who)*(toWorker+barWidth/2) - barWidth/2
		switch e.Kind {
		case eventRead:
			p.Bars = append(p.Bars, bar{e.Who, x, top - 10, bottom - top + 20})
		case eventPaused:
			p.Bars = append(p.Bars, bar{"paused", x, top - 10, bottom - top})
		case eventGranted, eventResumed, eventWritten, eventRefused:
		}
	}
	return p
}

func yOf(event int) int { return firstRow + event*rowHeight }

// side returns -1 for the worker on the left, and 1 for the other.
func side(who string) int {
	if who == "A" {
		return -1
	}
	return 1
}

// next returns the index of the worker's first event after i that has one of the given kinds.
func (r Result) next(i int, who string, kinds ...eventKind) int {
	for j := i + 1; j < len(r.events); j++ {
		if e := r.events[j]; slices.Contains(kinds, e.Kind) && e.Who == who {
			return j
		}
	}
	return len(r.events)
}

func (r Result) row(i int, e event) row {
	out := side(e.Who)
	worker := middle + out*toWorker
	balance := middle + out*toBalance
	drawn := row{Class: e.Who, X: middle + out*toLabel, Y: yOf(i), From: worker, To: balance, Head: out * 8, Balance: e.Balance}

	token := ""
	if r.Fenced {
		token = fmt.Sprintf("token %v", e.Token)
	}

	switch e.Kind {
	case eventRead:
		drawn.From, drawn.To = balance, worker
		drawn.Head = -drawn.Head
		drawn.Above = "gets the lock"
		if r.Fenced {
			drawn.Above = "lock, " + token
		}
		drawn.Below = fmt.Sprintf("reads %d", e.Balance)
	case eventPaused:
		return row{Class: "faint", X: drawn.X, Y: drawn.Y + 12, Above: "pauses, and", Below: "its lock expires"}
	case eventWritten:
		drawn.Above = fmt.Sprintf("writes %d", e.Balance)
		drawn.Below = token
		if r.UpdateLost && i == len(r.events)-1 {
			drawn.Class = "lost"
			drawn.Below = "erases " + r.lost()
		}
	case eventRefused:
		drawn.Class = "stopped"
		drawn.To = middle + out*toCross
		drawn.Balance = 0
		drawn.Above = fmt.Sprintf("tries %d", e.Balance)
		drawn.Below = token
		drawn.Fence = fmt.Sprintf("fence is at %v", e.Highest)
	case eventGranted, eventResumed:
	}
	return drawn
}

//go:embed picture.html
var pageText string
