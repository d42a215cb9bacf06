//go:build sim

package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/test/chaos/history"
	"github.com/fencelock/fencelock/test/sim/result"
)

// line is one line of the timeline.
type line struct {
	at   history.Time
	lock string // empty: it concerns all
	who  string
	text string
}

func stamp(t history.Time) string { return fmt.Sprintf("%9.4f", time.Duration(t).Seconds()) }

// note adds a line to the timeline.
func (w *world) note(lock, who, format string, args ...any) {
	w.notes = append(w.notes, line{history.Now(), lock, who, fmt.Sprintf(format, args...)})
}

// timeline returns all that has happened, in order. An operation appears when it returns.
func (w *world) timeline(ops []history.Op) []line {
	lines := slices.Clone(w.notes)
	for _, f := range w.struck {
		what := strings.TrimSpace(fmt.Sprintf("%s: %s %s", f.Kind, strings.Join(f.Victims, " "), f.Detail))
		lines = append(lines, line{f.Begin, "", "FAULT", what})
		if f.Healed > f.Begin {
			lines = append(lines, line{f.Healed, "", "HEALED", what})
		}
	}
	for _, o := range ops {
		at := o.Return
		if at == history.Never {
			at = o.Call
		}
		lines = append(lines, line{at, o.Lock, o.Name(), describe(o)})
	}
	slices.SortStableFunc(lines, func(a, b line) int { return cmp.Compare(a.at, b.at) })
	return lines
}

func describe(o history.Op) string {
	words := []string{string(o.Kind)}
	add := func(when bool, format string, args ...any) {
		if when {
			words = append(words, fmt.Sprintf(format, args...))
		}
	}
	add(o.Key != "", "%s", o.Key)
	add(o.Mode != "", "(%s)", o.Mode)
	add(o.Token != 0, "#%d", o.Token)
	add(o.Prev != "", "over %s", o.Prev)
	add(o.Seen != "", "sees %s", o.Seen)
	add(o.Deadline != 0, "until %s", strings.TrimSpace(stamp(o.Deadline)))
	add(o.Return == history.Never, "never returns")
	add(o.Return != history.Never && o.Return != o.Call, "took %v", o.Return.Sub(o.Call).Round(100*time.Microsecond))
	add(o.Outcome != history.OK, "%s", strings.ToUpper(string(o.Outcome)))
	add(o.Reason != "", "%q", o.Reason)
	return strings.Join(words, " ")
}

// How much of the timeline is shown around a violation.
const (
	shownBefore = 20 * time.Second
	shownAfter  = 3 * time.Second
)

// printTimeline prints nothing, "all" lines, or those "near" the first violation.
func printTimeline(lines []line, which string, violations []result.Violation) {
	shown := func(line) bool { return which == "all" }
	if which == "near" && len(violations) > 0 {
		v := violations[0]
		shown = func(l line) bool {
			ahead := v.At - time.Duration(l.at)
			if l.lock == "" { // a fault may have begun long before
				return v.At == 0 || ahead > -shownAfter && ahead < 3*shownBefore
			}
			return (v.Lock == "" || l.lock == v.Lock) && (v.At == 0 || ahead > -shownAfter && ahead < shownBefore)
		}
	}
	for _, l := range lines {
		if shown(l) {
			fmt.Fprintf(os.Stderr, "%s  %-10s %-8s %s\n", stamp(l.at), l.who, history.Workload(l.lock), l.text)
		}
	}
}
