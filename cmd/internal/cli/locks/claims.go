package locks

import (
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// claimRows writes the rows for a queue: first the holders, then the waiters.
func claimRows(w io.Writer, holders, waiters []diagnose.Claim) {
	if len(holders)+len(waiters) == 0 {
		return
	}

	now := time.Now()
	output.Row(w, "")
	claims := slices.Concat(holders, waiters)
	row := rowWriter(w, 2, slices.ContainsFunc(claims, hasUser))
	row("POSITION", "TOKEN", "USER", "OWNER", "MODE", "CLAIMED", "TTL LEFT", "LABELS")
	for i, c := range claims {
		place := "holds"
		if i >= len(holders) {
			place = strconv.Itoa(i-len(holders)+1) + "."
		}
		row(place, c.Token.String(), output.VisibleOr(c.User, "-"), c.Who(), c.Mode, age(c, now), timeLeft(c), notes(c))
	}
}

func hasUser(c diagnose.Claim) bool { return c.User != "" }

// rowWriter returns a function that writes a row, without the cell at userColumn unless showUsers is set.
// That column comes before the owner's, so that an owner with spaces in it cannot appear to fill it.
func rowWriter(w io.Writer, userColumn int, showUsers bool) func(cells ...string) {
	return func(cells ...string) {
		if !showUsers {
			cells = slices.Delete(cells, userColumn, userColumn+1)
		}
		output.Row(w, cells...)
	}
}

// ownerAndUser names a claim in a sentence. If the claim has a user, the owner is quoted, so that it cannot imitate a user name.
func ownerAndUser(c diagnose.Claim) string {
	if c.User == "" {
		return c.Who()
	}
	return strconv.Quote(c.Owner) + " (user " + output.Visible(c.User) + ")"
}

// waiting returns the number of waiters, and the longest wait if that is known.
func waiting(l diagnose.Lock) string {
	text := strconv.Itoa(len(l.Waiters)) + " waiting"
	if _, wait, ok := l.LongestWait(time.Now()); ok {
		text += " (longest wait: " + wait.Round(time.Second).String() + ")"
	}
	return text
}

// notes returns a claim's LABELS cell: its kind, reason, limits and nesting in brackets, followed by its labels.
// A label that contains a bracket is quoted, so that it cannot imitate a kind.
func notes(c diagnose.Claim) string {
	var parts []string
	switch {
	case c.Reason != "":
		parts = append(parts, "["+c.Kind+": "+output.Visible(c.Reason)+"]")
	case c.Kind != "":
		parts = append(parts, "["+c.Kind+"]")
	}
	if limits := c.Limits(); limits != "" {
		parts = append(parts, "[gives up "+limits+"]")
	}
	if len(keys.OuterSessionsIn(c.Labels)) > 0 {
		parts = append(parts, "[nested]")
	}

	for _, key := range slices.Sorted(maps.Keys(c.Labels)) {
		if key == keys.OuterSessionsLabel {
			continue
		}
		label := key + "=" + c.Labels[key]
		if strings.Contains(label, "[") {
			label = strconv.Quote(label)
		} else {
			label = output.Visible(label)
		}
		parts = append(parts, label)
	}
	return strings.Join(parts, " ")
}

// age returns how long ago the claim was made, according to its owner's clock, which may be ahead.
func age(c diagnose.Claim, now time.Time) string {
	if c.Since.IsZero() {
		return "?"
	}
	return max(now.Sub(c.Since), 0).Round(time.Second).String() + " ago"
}

// timeLeft returns the time until the session ends.
func timeLeft(c diagnose.Claim) string {
	switch c.State {
	case diagnose.Alive:
		return strconv.FormatInt(c.Left, 10) + "s of " + strconv.FormatInt(c.TTL, 10) + "s"
	case diagnose.None:
		return "forever"
	case diagnose.Ended:
		return "ended"
	}
	return "?"
}
