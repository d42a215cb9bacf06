package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/sim/record"
)

// timeline returns all that has happened, in order. An operation appears when it returns.
func (v verdict) timeline() []record.Line {
	lines := slices.Clone(v.Notes)
	for _, f := range v.Input.Faults {
		what := strings.TrimSpace(fmt.Sprintf("%s: %s %s", f.Kind, strings.Join(f.Victims, " "), f.Detail))
		lines = append(lines, record.Line{At: f.Begin, Who: "FAULT", Text: what})
		if f.Healed > f.Begin {
			lines = append(lines, record.Line{At: f.Healed, Who: "HEALED", Text: what})
		}
	}

	for _, o := range v.Input.Ops {
		at := o.Return
		if at == history.Never {
			at = o.Call
		}
		lines = append(lines, record.Line{At: at, Lock: o.Lock, Who: o.Name(), Text: describe(o)})
	}

	slices.SortStableFunc(lines, func(a, b record.Line) int { return cmp.Compare(a.At, b.At) })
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
	add(o.Kind == history.Delete, "%s", o.Value)
	add(o.Mode != "", "(%s)", o.Mode)
	add(o.HTTP, "over HTTP")
	add(o.Try, "try")
	add(len(o.Holding) > 0, "holding %s", strings.Join(o.Holding, " "))
	add(o.Tick != 0, "tick %d", o.Tick)
	add(o.AtMostOnce, "at most once")
	add(o.Kind == history.Audit, "sum %d", o.Sum)
	add(o.Token != 0 || o.Claim != 0, "#%d", cmp.Or(o.Token, o.Claim))
	add(o.Prev != "", "over %s", o.Prev)
	add(o.Seen != "", "sees %s", o.Seen)
	add(len(o.Items) > 0 && o.Seen == "", "sees %s", strings.Join(o.Items, " "))
	add(o.Deadline != 0 && !o.Data(), "until %s", strings.TrimSpace(record.Stamp(o.Deadline)))
	add(o.Return == history.Never, "never returns")
	add(o.Return != history.Never && o.Return != o.Call, "took %v", o.Return.Sub(o.Call).Round(100*time.Microsecond))
	add(o.Outcome != history.OK, "%s", strings.ToUpper(string(o.Outcome)))
	add(o.Reason != "", "%q", o.Reason)

	return strings.Join(words, " ")
}

// How much of the timeline is shown around a violation.
const (
	shownBefore = 20 * time.Second
	shownAfter  = 10 * time.Second
)

// concerns reports whether a line may help to explain the violation.
func (v violation) concerns(l record.Line) bool {
	before := shownBefore
	switch {
	case l.Lock == "":
		before *= 3 // a fault may have begun long before
	case v.Lock != "" && l.Lock != v.Lock:
		return false
	}
	return v.At == 0 || (l.At > v.At.Add(-before) && l.At < v.At.Add(shownAfter))
}

// printTimeline prints all lines, or those that concern the first violation.
func (v verdict) printTimeline(all bool) {
	if all || len(v.violations) > 0 {
		fmt.Println(legend)
	}
	for _, l := range v.timeline() {
		if all || (len(v.violations) > 0 && v.violations[0].concerns(l)) {
			fmt.Printf("%s  %-10s %-12s %s\n", record.Stamp(l.At), l.Who, strings.TrimPrefix(l.Lock, "kv/"), l.Text)
		}
	}
}

const legend = `Operations appear when they return. c1.2-17 is operation 17 of client 1's second life, and the value that
it writes. #33 is a token, and "until" a holder's deadline. Lines of the store are what really happened.`

// printViolations prints the first violation of each check, and how many more it has.
func (v verdict) printViolations() {
	counts := map[string]int{}
	for _, found := range v.violations {
		counts[found.check]++
	}

	for _, found := range v.violations {
		n, first := counts[found.check]
		delete(counts, found.check)
		if first {
			fmt.Printf("%v (1 of %d)\n", found, n)
		}
	}
}
