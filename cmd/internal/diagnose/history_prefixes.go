package diagnose

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
)

// maxHistoryReads is how many prefixes are read at once. Each read has its own connections to all members.
const maxHistoryReads = 4

// ReadPrefixes runs a query for each of several prefixes that do not overlap, and merges the results. The query's limit
// applies to each prefix.
func ReadPrefixes(ctx context.Context, c *client.Client, q history.Query, prefixes []string) (history.Result, error) {
	parts := make([]history.Result, len(prefixes))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(maxHistoryReads)
	for i, prefix := range prefixes {
		narrowed := q
		narrowed.Prefix = prefix
		reads.Go(func() (err error) {
			parts[i], err = history.Read(ctx, c, narrowed)
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return history.Result{}, err
	}
	return MergeHistories(parts), nil
}

// MergeHistories combines the results of a query for prefixes that do not overlap. If the limit has truncated any of
// them, the result goes back only as far as all of them are complete, and its cursor continues all of them from there.
func MergeHistories(parts []history.Result) (r history.Result) {
	for _, part := range parts {
		r.Holders = append(r.Holders, part.Holders...)
		r.Events = append(r.Events, part.Events...)
		r.Gaps = append(r.Gaps, part.Gaps...)
		r.Failures = append(r.Failures, part.Failures...)
		r.Unanswered = append(r.Unanswered, part.Unanswered...)
		r.MoreHolders = r.MoreHolders || part.MoreHolders
		if part.Since.After(r.Since) {
			r.Since = part.Since
		}
	}

	slices.SortStableFunc(r.Events, func(a, b history.Event) int { return cmp.Compare(a.Revision, b.Revision) })
	r.Gaps = mergeGaps(r.Gaps)
	r.Failures = slices.Compact(slices.Sorted(slices.Values(r.Failures)))
	r.Unanswered = slices.Compact(slices.Sorted(slices.Values(r.Unanswered)))

	latest := slices.MaxFunc(parts, func(a, b history.Result) int { return cmp.Compare(cutAt(a), cutAt(b)) })
	if cut := cutAt(latest); cut > 0 {
		r.Since = latest.Since
		r.Next = latest.Next
		r.Events = slices.DeleteFunc(r.Events, func(e history.Event) bool { return e.Revision <= cut })
		r.Gaps = slices.DeleteFunc(r.Gaps, func(gap history.Event) bool { return !gap.To.After(r.Since) })
	}

	// Breaks are kept longer than other events, so some may predate the full record. List the first known holders after those.
	if len(r.Gaps) > 0 && r.Gaps[0].From.IsZero() && len(r.Events) > 0 && r.Events[0].Time.Before(r.Gaps[0].To) {
		old, _ := slices.BinarySearchFunc(r.Events, r.Gaps[0].To, func(e history.Event, t time.Time) int { return e.Time.Compare(t) })
		r.Events = slices.Insert(r.Events, old, r.Holders...)
		r.Holders = nil
	}
	return r
}

// cutAt returns the newest revision that the limit has left out of a result, or 0. The result's cursor begins with it.
func cutAt(r history.Result) int64 {
	digits, _, _ := strings.Cut(r.Next, "-")
	revision, _ := strconv.ParseInt(digits, 10, 64)
	return revision
}

// mergeGaps sorts gaps, and joins those that overlap.
func mergeGaps(gaps []history.Event) (merged []history.Event) {
	slices.SortFunc(gaps, func(a, b history.Event) int { return a.From.Compare(b.From) })
	for _, gap := range gaps {
		switch last := len(merged) - 1; {
		case last < 0 || gap.From.After(merged[last].To):
			merged = append(merged, gap)
		case gap.To.After(merged[last].To):
			merged[last].To = gap.To
		}
	}
	return merged
}
