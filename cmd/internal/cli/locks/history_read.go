package locks

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
)

// maxHistoryReads is how many prefixes are read at once. Each read has its own connections to all members.
const maxHistoryReads = 4

// readHistory answers a query. If the query covers all locks and the user may not read them all, it reads the user's own prefixes.
func readHistory(cmd *cobra.Command, c *app.Client, cfg config.Config, q history.Query) (result historyResult, err error) {
	read := history.Read
	if cfg.Output == "table" {
		read = diagnose.ReadHistory
	}

	q.Brief = true // once the events have reached the limit, there is no room for holders
	subject := cmp.Or(q.Name, q.Prefix)
	err = withOwnPrefixes(cmd, c, cfg, subject, func(prefixes []string) (err error) {
		if prefixes[0] != subject {
			result, err = readPrefixes(cmd.Context(), c, q, prefixes)
			return err
		}

		result.Result, err = read(cmd.Context(), c.Client, q)
		if isDenied(err) && slices.Contains(q.Kinds, history.Admin) {
			return errors.New(
				`permission denied: only a user who may read all locks can see "admin" events; leave that kind out of --event`)
		}
		return explainDenial(err, subject)
	})

	if result.MoreHolders && (result.truncated || result.Next != "") {
		result.MoreHolders = false
		result.holdersCut = true
	}
	return result, err
}

// readPrefixes runs the query for each prefix, and merges the results.
func readPrefixes(ctx context.Context, c *app.Client, q history.Query, prefixes []string) (historyResult, error) {
	parts := make([]history.Result, len(prefixes))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(maxHistoryReads)
	for i, prefix := range prefixes {
		narrowed := q
		narrowed.Prefix = prefix
		reads.Go(func() (err error) {
			parts[i], err = history.Read(ctx, c.Client, narrowed)
			return explainDenial(err, prefix)
		})
	}
	if err := reads.Wait(); err != nil {
		return historyResult{}, err
	}

	result := mergeHistories(parts)
	result.prefixes = prefixes
	return result, nil
}

// mergeHistories combines the results of a query for prefixes that do not overlap. Each result has its prefix's newest events,
// up to the limit, so together they include the newest events overall.
func mergeHistories(parts []history.Result) (r historyResult) {
	var cuts []time.Time // the times before which the limit has left events out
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
		if part.Next != "" {
			cuts = append(cuts, part.Since)
		}
	}

	slices.SortStableFunc(r.Events, func(a, b history.Event) int { return cmp.Compare(a.Revision, b.Revision) })
	r.Gaps = mergeGaps(r.Gaps)
	r.Failures = slices.Compact(slices.Sorted(slices.Values(r.Failures)))
	r.Unanswered = slices.Compact(slices.Sorted(slices.Values(r.Unanswered)))

	if len(cuts) > 0 {
		r.truncated = true
		r.Since = slices.MaxFunc(cuts, time.Time.Compare)
	}

	// Breaks are kept longer than other events, so some may predate the full record. List the first known holders after those.
	if len(r.Gaps) > 0 && r.Gaps[0].From.IsZero() && len(r.Events) > 0 && r.Events[0].Time.Before(r.Gaps[0].To) {
		old, _ := slices.BinarySearchFunc(r.Events, r.Gaps[0].To, func(e history.Event, t time.Time) int { return e.Time.Compare(t) })
		r.Events = slices.Insert(r.Events, old, r.Holders...)
		r.Holders = nil
	}
	return r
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
