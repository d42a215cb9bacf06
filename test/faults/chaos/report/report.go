// Package report presents a chaos run's results as text tables, an HTML page, or JSON.
//
// Package checks decides what has passed. The page is one self-contained file with the tables, a
// timeline of faults and clients, and close-ups of a few seconds of one lock.
package report

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/checks"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// Run is everything that a report shows.
type Run struct {
	Command    string // repeats the run
	Seed       uint64
	Began      time.Time
	Start, End history.Time
	TTL        time.Duration // the sessions' TTL

	Ops     []history.Op // in call order
	Faults  []history.Fault
	Checks  []checks.Result
	Losses  []checks.Loss
	Samples []history.Sample
	Notes   []string // kinds that were not run, and why
}

// Passed reports whether all checks passed, all faults were injected as intended, and only
// the control lost more than was stated. A run without checks has not passed.
func (r Run) Passed() bool {
	return len(r.Checks) > 0 && len(r.failures()) == 0 &&
		!slices.ContainsFunc(r.Losses, func(l checks.Loss) bool { return l.Target != history.Control && l.Lost > 0 })
}

// Verdict returns PASS or FAIL.
func (r Run) Verdict() string {
	if r.Passed() {
		return "PASS"
	}
	return "FAIL"
}

// target counts the outcomes of the requests to one target.
type target struct {
	Target                                         string
	Acknowledged, Refused, Unknown, Failed, Grants int
	Late                                           int // reads and writes that a fence has refused
}

// targets returns the figures of each target, and then the total.
func (r Run) targets() []*target {
	at, all := map[string]*target{}, &target{Target: "all"}
	for i := range r.Ops {
		o := &r.Ops[i]
		if o.Kind == history.Lost || o.Kind == history.Leaks || o.Kind == history.Step {
			continue
		}
		name := history.Target(o.Lock)
		if at[name] == nil {
			at[name] = &target{Target: name}
		}
		at[name].count(o)
		all.count(o)
	}

	return append(slices.SortedFunc(maps.Values(at), func(a, b *target) int { return cmp.Compare(a.Target, b.Target) }), all)
}

func (t *target) count(o *history.Op) {
	switch o.Outcome {
	case history.OK:
		t.Acknowledged++
		if o.Kind == history.Acquire {
			t.Grants++
		}
	case history.Refused:
		t.Refused++
		if o.Data() && o.Reason != history.Gone { // Gone means that the client itself refused the operation
			t.Late++
		}
	case history.Failed:
		t.Failed++
	default:
		t.Unknown++
	}
}

// kind is what one kind of fault has cost.
type kind struct {
	Kind, Group, MayCost string
	Times                int
	Longest              time.Duration // the longest time from injection to healing
	NoGrant              time.Duration // the longest time in which no client was granted any lock
	Beyond               time.Duration // the most by which such a gap exceeded the fault's duration
	Allowed              time.Duration
}

func (r Run) kinds() []*kind {
	var grants []history.Time
	for i := range r.Ops {
		if o := &r.Ops[i]; o.Kind == history.Acquire && o.Outcome == history.OK {
			grants = append(grants, o.Return)
		}
	}
	grants = append(grants, r.End)
	slices.Sort(grants)

	at := map[string]*kind{}
	for _, f := range r.Faults {
		k := at[f.Kind]
		if k == nil {
			k = &kind{Kind: f.Kind, Group: f.Group, MayCost: f.Cost.Words}
			at[f.Kind] = k
		}

		took, gap := f.Healed.Sub(f.Begin), longestGap(grants, f.Begin, f.Healed)
		k.Times++
		k.Longest = max(k.Longest, took)
		k.NoGrant = max(k.NoGrant, gap)
		k.Beyond = max(k.Beyond, gap-took)
		k.Allowed = max(k.Allowed, f.Cost.Service)
	}

	byGroup := func(a, b *kind) int { return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Kind, b.Kind)) }
	return slices.SortedFunc(maps.Values(at), byGroup)
}

// longestGap returns the longest time without a grant that begins between from and to. A
// gap that began earlier is measured from the start of that interval.
func longestGap(grants []history.Time, from, to history.Time) (longest time.Duration) {
	i, _ := slices.BinarySearch(grants, from)
	for at := from; i < len(grants) && at <= to; i++ {
		longest = max(longest, grants[i].Sub(at))
		at = grants[i]
	}
	return longest
}

// table is a list of rows. The first row holds the column names.
type table [][]string

func (t *table) row(cells ...any) {
	var row []string
	for _, c := range cells {
		if d, ok := c.(time.Duration); ok {
			c = d.Round(10 * time.Millisecond)
		}
		row = append(row, fmt.Sprint(c))
	}
	*t = append(*t, row)
}

func (r Run) tables() []table {
	operations := table{{"operations", "acknowledged", "a second", "refused", "unknown", "failed", "grants"}}
	for _, t := range r.targets() {
		rate := float64(t.Acknowledged) / max(r.End.Sub(r.Start).Seconds(), 1)
		operations.row(cmp.Or(t.Target, "(no lock)"), t.Acknowledged, fmt.Sprintf("%.1f", rate), t.Refused, t.Unknown, t.Failed, t.Grants)
	}

	faults := table{{"faults", "times", "longest", "no grant for", "beyond fault", "allowed", "may cost"}}
	for _, k := range r.kinds() {
		faults.row(k.Kind, k.Times, k.Longest, k.NoGrant, k.Beyond, k.Allowed, k.MayCost)
	}

	losses := table{{"writes", "acknowledged", "checked", "excused", "unread", "lost", "", "seen to be rolled back"}}
	for _, l := range r.Losses {
		words := "nothing lost behind the fence"
		if l.Target == history.Control {
			words = fmt.Sprintf("%.1f %% lost without a fence", 100*float64(l.Lost)/float64(max(l.Acknowledged, 1)))
		} else if l.Lost > 0 {
			words = "LOST BEHIND A FENCE"
		}
		losses.row(l.Target, l.Acknowledged, l.Checked, l.Excused, l.Unread, l.Lost, words, l.Stated)
	}

	promises := table{{"checks", "looked at", "", ""}}
	for _, c := range r.Checks {
		words := "passed"
		if !c.OK() {
			words = fmt.Sprintf("FAILED: %d times", c.Wrong)
		} else if c.Counted == 0 {
			words = "not tried"
		}
		promises.row(c.Name, c.Counted, words, c.Note)
	}

	return []table{operations, faults, losses, promises, r.growth()}
}

// growth shows whether anything grows with time: the averages of up to ten parts of the run.
func (r Run) growth() table {
	t := table{{"average until"}}
	parts := min(10, (len(r.Samples)+8)/10) // each has at least two samples
	for n := range parts {
		part := r.Samples[len(r.Samples)*n/parts : len(r.Samples)*(n+1)/parts]
		t[0] = append(t[0], formatElapsed(part[len(part)-1].At.Sub(r.Start).Round(time.Second)))
		for i, l := range checks.Levels(r.Ops, part) {
			if len(t) == i+1 {
				t.row(l.Name)
			}
			t[i+1] = append(t[i+1], fmt.Sprintf("%.1f", l.Value))
		}
	}
	return t
}

// failure is a reason why the run has failed.
type failure struct {
	Title string
	Cases []string
}

// failures returns the faults that were not injected as intended, and the checks that
// have failed, with their first violations.
func (r Run) failures() []failure {
	var all []failure
	for _, f := range r.Faults {
		if f.Error != "" {
			all = append(all, failure{fmt.Sprintf("at %s: %s was not injected as intended", formatElapsed(f.Begin.Sub(r.Start)), f.Kind),
				[]string{f.Error}})
		}
	}

	for _, c := range r.Checks {
		if c.OK() {
			continue
		}
		o := failure{Title: fmt.Sprintf("%s, %d violations: %s", c.Name, c.Wrong, c.What)}
		for _, v := range c.Violations[:min(len(c.Violations), 5)] {
			if v.At != 0 {
				v.Text = fmt.Sprintf("at %s, %s: %s", formatElapsed(v.At.Sub(r.Start)), v.Lock, v.Text)
			}
			o.Cases = append(o.Cases, v.Text)
		}
		all = append(all, o)
	}
	return all
}

// formatElapsed formats a moment of the run in minutes and seconds.
func formatElapsed(d time.Duration) string {
	return strings.TrimSuffix(fmt.Sprintf("%d:%04.1f", d/time.Minute, (d%time.Minute).Seconds()), ".0")
}

// Text writes the report for the terminal. Its last line is PASS or FAIL.
func Text(w io.Writer, r Run) {
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, t := range r.tables() {
		fmt.Fprintln(columns)
		for _, row := range t {
			fmt.Fprintln(columns, strings.Join(row, "\t"))
		}
		_ = columns.Flush() // if the terminal is gone, no one reads this
	}

	for _, o := range r.failures() {
		fmt.Fprintf(w, "\n%s\n  %s\n", o.Title, strings.Join(o.Cases, "\n  "))
	}
	for _, note := range r.Notes {
		fmt.Fprintln(w, "\nnote:", note)
	}
	fmt.Fprintf(w, "\nseed   %d\nrepeat %s\n%s\n", r.Seed, r.Command, r.Verdict())
}

// JSON writes the figures for programs, without the operations.
func JSON(w io.Writer, r Run) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(map[string]any{
		"Command": r.Command,
		"Seed":    r.Seed,
		"Began":   r.Began,
		"Start":   r.Start,
		"End":     r.End,
		"TTL":     r.TTL,
		"Passed":  r.Passed(),
		"Targets": r.targets(),
		"Faults":  r.kinds(),
		"Losses":  r.Losses,
		"Checks":  r.Checks,
		"Samples": r.Samples,
		"Notes":   r.Notes,
	})
}
