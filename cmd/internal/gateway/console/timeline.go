package console

import (
	"math"
	"slices"
	"time"
)

// timeline has one row for each claim, the oldest first, so that successive holders look
// like a staircase; or one row for each member. Positions and widths are in percent of
// the time shown.
type timeline struct {
	Lanes   []lane
	Axis    []mark
	Now     float64
	Later   float64 // the width of the future
	Unknown []mark  // the times about which nothing is known

	from, to time.Time
}

// lane is one row of a timeline.
type lane struct {
	Owner, Token, State   string
	Past, Warn, Breakable bool
	Marks                 []mark
}

// mark is a shape on a lane, or a label on the axis.
type mark struct {
	Kind     string // a CSS class: one of the bars below, or the kind of an event
	X, Width float64
	Text     string
}

// The kinds of bars.
const (
	markWait     = "wait"    // a line; also a member that follows
	markHold     = "hold"    // solid; also a member that leads
	markOverdue  = "overdue" // hatched; also a member that is down
	markExpected = "next"    // dashed, in the future
	markBeyond   = "beyond"  // an arrow: the bar goes on beyond the time shown
)

// newTimeline returns a timeline that begins at first, rounded to full steps, but no more
// than 30 hours ago. If ahead is set, the timeline extends into the future.
func newTimeline(first, now time.Time, ahead time.Duration) *timeline {
	steps := []time.Duration{
		15 * time.Second, 30 * time.Second, time.Minute, 3 * time.Minute, 15 * time.Minute, time.Hour, 6 * time.Hour,
	}
	step := steps[len(steps)-1]
	if i := slices.IndexFunc(steps, func(d time.Duration) bool { return 5*d >= now.Sub(first) }); i >= 0 {
		step = steps[i]
	}
	layout := time.TimeOnly
	if step >= time.Minute {
		layout = "15:04"
	}
	t := &timeline{from: now.Add(-5 * step), to: now}
	if ahead > 0 {
		t.to = now.Add(min(ahead, 2*step) + step/2)
	}
	t.Now = t.x(now)
	t.Later = round(100 - t.Now)
	for at := t.from.Truncate(step).Add(step); at.Before(t.to); at = at.Add(step) {
		label := mark{X: t.x(at), Text: at.Format(layout)}
		if math.Abs(label.X-t.Now) <= 22 || label.X < 9 || label.X > 91 {
			label.Kind = "tight" // on a narrow screen
		}
		if math.Abs(label.X-t.Now) > 9 && label.X > 5 {
			t.Axis = append(t.Axis, label)
		}
	}
	return t
}

// x returns the position of a time.
func (t *timeline) x(at time.Time) float64 {
	return round(min(max(float64(at.Sub(t.from))/float64(t.to.Sub(t.from))*100, 0), 100))
}

// addUnknown marks a time about which nothing is known.
func (t *timeline) addUnknown(from, to time.Time) {
	if t.x(to) > t.x(from) {
		t.Unknown = append(t.Unknown, t.bar("", from, to))
	}
}

func round(percent float64) float64 { return math.Round(percent*100) / 100 }

func (t *timeline) bar(kind string, from, to time.Time) mark {
	return mark{Kind: kind, X: t.x(from), Width: max(round(t.x(to)-t.x(from)), 0.2)} // at least a pixel
}
