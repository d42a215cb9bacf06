package locks

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/internal/keys"
)

// foldPermissions replaces the events of one "auth grant" or "auth revoke", one for each range of keys, with
// a single event that names the prefix. Events that do not add up to exactly a prefix stay as they are.
func foldPermissions(events []history.Event, space keys.Space) (folded []history.Event) {
	for len(events) > 0 {
		e, n := foldFirst(events, space)
		folded = append(folded, e)
		events = events[n:]
	}
	return folded
}

// foldFirst returns an event that stands for the first n events.
func foldFirst(events []history.Event, space keys.Space) (_ history.Event, n int) {
	const maxRanges = 64 // more than any prefix has
	first := events[0]
	change, _, _ := parsePermission(first)
	var ranges []keys.Range
	for _, e := range events[:min(len(events), maxRanges)] {
		other, r, ok := parsePermission(e)
		if !ok || other != change || e.User != first.User {
			break
		}
		ranges = append(ranges, r)
	}
	for _, r := range ranges {
		prefix, ok := space.PrefixOf(r)
		if !ok {
			continue
		}
		want := space.Ranges(prefix)
		n := min(len(want), len(ranges))
		if slices.ContainsFunc(want, func(part keys.Range) bool { return !slices.Contains(ranges[:n], part) }) {
			continue
		}
		last := events[n-1]
		last.Detail = fmt.Sprintf("%s to the prefix %q", change, prefix)
		if prefix == "" {
			last.Detail = change + " to all locks"
		}
		return last, n
	}
	return first, 1
}

// parsePermission splits the description of a changed permission into the change and its range of keys.
func parsePermission(e history.Event) (change string, r keys.Range, ok bool) {
	if e.Action != "role-grant-permission" && e.Action != "role-revoke-permission" {
		return "", r, false
	}
	change, rest, _ := strings.Cut(e.Detail, " to the keys from ")
	_, err := fmt.Sscanf(rest, "%q to %q", &r.From, &r.To)
	return change, r, err == nil && rest == fmt.Sprintf("%q to %q", r.From, r.To)
}
