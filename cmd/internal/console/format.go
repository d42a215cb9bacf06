package console

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/dustin/go-humanize"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
)

const unnamed = "an unnamed client"

// owner returns the name of a claim's owner.
func owner(c diagnose.Claim) string { return diagnose.Visible(cmp.Or(c.Owner, unnamed)) }

// thousands formats a number with commas, as in 1,284.
func thousands(n int) string { return humanize.Comma(int64(n)) }

// quantity is a number with its unit. Tables align the two separately.
type quantity struct{ Number, Unit string }

// shortDuration formats a duration for a table, in its largest unit.
func shortDuration(d time.Duration) quantity {
	in := func(unit time.Duration) string { return strconv.Itoa(int(max(d, 0) / unit)) }
	switch {
	case d >= 24*time.Hour:
		return quantity{in(24 * time.Hour), "d"}
	case d >= time.Hour:
		return quantity{in(time.Hour), "h"}
	case d >= time.Minute:
		return quantity{in(time.Minute), "min"}
	}
	return quantity{in(time.Second), "s"}
}

// longDuration formats a duration for a sentence, as in "5 min 33 s".
func longDuration(d time.Duration) string {
	largest := shortDuration(d)
	text := largest.Number + " " + largest.Unit

	switch {
	case largest.Unit == "h" && d%time.Hour >= time.Minute:
		text += fmt.Sprintf(" %d min", int(d%time.Hour/time.Minute))
	case largest.Unit == "min" && d%time.Minute >= time.Second:
		text += fmt.Sprintf(" %d s", int(d%time.Minute/time.Second))
	}
	return text
}

// clock formats a time of day in now's zone. It adds the date if t and now are on different days.
func clock(t, now time.Time) string {
	t = t.In(now.Location())
	switch {
	case t.Year() != now.Year():
		return t.Format("2 Jan 2006 15:04:05")
	case t.YearDay() != now.YearDay():
		return t.Format("2 Jan 15:04:05")
	}
	return t.Format(time.TimeOnly)
}

// capitalize capitalizes a string that begins with an ASCII letter.
func capitalize(s string) string { return strings.ToUpper(s[:1]) + s[1:] }

// cut returns a copy of the first bytes of text, up to limit. It does not split a character of valid UTF-8.
func cut(text []byte, limit int) string {
	if len(text) <= limit {
		return string(text)
	}

	for end := limit; end > limit-utf8.UTFMax; end-- {
		if utf8.RuneStart(text[end]) {
			return string(text[:end])
		}
	}
	return string(text[:limit])
}

// count formats a number with the singular or plural of what it counts.
func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return thousands(n) + " " + many
}

// zonedClock formats a date and time in now's zone, and names that zone. It returns "" for the zero time.
func zonedClock(t, now time.Time) string {
	if t.IsZero() {
		return ""
	}

	t = t.In(now.Location())
	layout := "2 Jan 15:04"
	if t.Year() != now.Year() {
		layout = "2 Jan 2006 15:04"
	}
	if t.Second() != 0 {
		layout += ":05"
	}
	return t.Format(layout + " MST")
}
