package console

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
)

// timeline has one row for each claim, the oldest first, so that successive holders look
// like a staircase; or one row for each member. Positions and widths are in percent of
// the time shown.
type timeline struct {
	Lanes   []lane
	Axis    []mark
	Now     float64
	Later   float64 // the width of the future
	Unknown float64 // the end of the time about which nothing is known

	from, to time.Time
}

// lane is one row of a timeline.
type lane struct {
	Who, Token, State string
	Past, Warn, Holds bool
	Marks             []mark
}

// mark is a shape on a lane, such as wait, hold, silent, next, lost, broken or refused,
// or a text on the axis.
type mark struct {
	Kind string
	X, W float64
	Text string
}

// newTimeline returns a timeline that begins at first, rounded to full steps, but no more
// than 75 minutes ago. If ahead is set, the timeline extends into the future.
func newTimeline(first, now time.Time, ahead time.Duration) *timeline {
	steps, layout := []time.Duration{15 * time.Second, 30 * time.Second, time.Minute, 3 * time.Minute, 15 * time.Minute}, "15:04:05"
	step := steps[len(steps)-1]
	if i := slices.IndexFunc(steps, func(d time.Duration) bool { return 5*d >= now.Sub(first) }); i >= 0 {
		step = steps[i]
	}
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
		text := mark{X: t.x(at), Text: at.Format(layout)}
		if math.Abs(text.X-t.Now) <= 22 || text.X < 9 {
			text.Kind = "tight" // on a narrow screen
		}
		if math.Abs(text.X-t.Now) > 9 && text.X > 5 {
			t.Axis = append(t.Axis, text)
		}
	}
	return t
}

func (t *timeline) x(at time.Time) float64 {
	return round(min(max(float64(at.Sub(t.from))/float64(t.to.Sub(t.from))*100, 0), 100))
}

func round(percent float64) float64 { return math.Round(percent*100) / 100 }

func (t *timeline) bar(kind string, from, to time.Time) mark {
	return mark{Kind: kind, X: t.x(from), W: max(round(t.x(to)-t.x(from)), 0.2)} // at least a pixel
}

// add adds a row for a claim.
func (t *timeline) add(l lock, turn *turn, at func(int64) time.Time) {
	row := lane{Who: Who(turn.claim), Token: turn.claim.Token.String(), Past: turn.ended != 0, State: "Waiting"}
	next := len(l.Waiters) > 0 && l.Waiters[0].Token == turn.claim.Token
	if row.Holds = slices.ContainsFunc(l.Holders, func(c client.Claim) bool { return c.Token == turn.claim.Token }); row.Holds {
		l = l.of(turn.claim)
	}
	put, granted, free := at(int64(turn.claim.Token)), l.now, l.now.Add(l.Left())
	if turn.granted != 0 {
		granted, row.State = at(turn.granted), "Holding"
	}
	if granted.After(put) {
		row.Marks = append(row.Marks, t.bar("wait", put, granted))
	}
	switch {
	case row.Past:
		end, how := at(turn.ended), string(turn.how)
		row.State = strings.ToUpper(how[:1]) + how[1:] + " " + end.Format("15:04:05")
		row.Marks = append(row.Marks, t.bar("hold", granted, end), mark{Kind: how, X: t.x(end)})
	case row.Holds && l.Silent() > 0:
		row.State, row.Warn = "Not renewing", true
		silent := l.now.Add(-l.Silent())
		if silent.Before(granted) {
			silent = granted
		}
		row.Marks = append(row.Marks, t.bar("hold", granted, silent), t.bar("silent", silent, free))
	case turn.granted != 0:
		row.Marks = append(row.Marks, t.bar("hold", granted, l.now))
		if row.Holds && l.ByHand() != "" {
			row.Marks = append(row.Marks, t.bar("next", l.now, free))
		}
	case next:
		row.State = "Next"
		if l.Silent() > 0 && len(l.Holders) == 1 {
			row.State = "Next, in " + long(l.Left())
			row.Marks = append(row.Marks, t.bar("wait", l.now, free), t.bar("next", free, t.to))
		}
	}
	t.Lanes = append(t.Lanes, row)
}
