package locks

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
)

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
	result, err := diagnose.ReadPrefixes(ctx, c.Client, q, prefixes)
	return historyResult{Result: result, prefixes: prefixes}, explainDenial(err, prefixes...)
}
