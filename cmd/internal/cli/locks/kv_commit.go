package locks

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// commitOptions holds the flags of "kv commit".
type commitOptions struct {
	*app.App
	sequencers []string
	base64     bool
}

func newKVCommitCommand(a *app.App) *cobra.Command {
	o := &commitOptions{App: a}
	cmd := &cobra.Command{
		Use:   "commit [flags] CHANGE...",
		Short: "Change several records, all or none",
		Long: `Change several records in one transaction, under one lock or several. Each CHANGE is
"put GUARD KEY VALUE" or "del GUARD KEY". Flags go before the first change, so a VALUE may
begin with "-". One VALUE may be "-" itself, and is then read from standard input. Deleting
a key that does not exist is not an error.

Nothing is written unless all the locks are still held, including those without a change.
A commit spans at most 25 locks and 100 changes, and its values may add up to 1 MiB.

Exit code 5 means that the cluster did not respond. The commit may have been applied, or may
still be applied later, even between two of your reads. Do not repeat it, and do not read with
the same sequencers. Let the script end, acquire the locks again, and then read the records.`,
		Example: `  fencelock lock a b -- fencelock kv commit put a balance 90 put b balance 110
  fencelock kv commit --sequencer a#33 put a state done del a draft`,
		DisableFlagsInUseLine: true,
		RunE:                  app.Interruptible(o.run),
	}

	cmd.Flags().SetInterspersed(false) // otherwise a value such as "-h" would print the help, and exit with 0
	cmd.Flags().StringArrayVar(&o.sequencers, "sequencer", nil,
		"a holder's sequencer, NAME#TOKEN; repeat it for each lock (default: "+sequencerVariable+" or "+sequencersVariable+")")
	cmd.Flags().BoolVar(&o.base64, "base64", false, "decode each VALUE from base64")
	return cmd
}

func (o *commitOptions) run(cmd *cobra.Command, args []string) error {
	batches, err := o.emptyBatches(cmd)
	if err != nil {
		return err
	}
	if err := o.addChanges(cmd, batches, args); err != nil {
		return err
	}
	if err := kvstore.CheckCommit(batches); err != nil {
		return app.Usagef(cmd, "%w", err)
	}

	return o.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
		revision, err := kvstore.Commit(cmd.Context(), core.Of(c.Client), batches)
		if errors.Is(err, fencing.ErrUncertain) {
			return fmt.Errorf("%w\ndo not repeat the command: acquire the locks again, and then read the records", err)
		}
		if err != nil {
			return explainDenial(err, kvstore.LockOf(err))
		}
		return o.Print(cfg.Output, committed{revision})
	})
}

// emptyBatches returns a batch for each of the caller's sequencers.
func (o *commitOptions) emptyBatches(cmd *cobra.Command) ([]kvstore.Batch, error) {
	texts := o.sequencers
	if len(texts) == 0 {
		texts = strings.Fields(cmp.Or(o.Getenv(sequencerVariable), o.Getenv(sequencersVariable)))
	}
	if len(texts) == 0 {
		return nil, app.Usagef(cmd, `no sequencer; run it under "fencelock lock GUARD... -- COMMAND", or pass --sequencer`)
	}

	var batches []kvstore.Batch
	for _, text := range texts {
		seq, err := fencing.ParseSequencer(text)
		if err != nil {
			return nil, app.WithCommand(cmd, err)
		}
		batches = append(batches, kvstore.Batch{Sequencer: seq, FenceRevision: kvstore.AnyRevision})
	}
	return batches, nil
}

// addChanges parses the arguments, and adds each change to the batch of its lock.
func (o *commitOptions) addChanges(cmd *cobra.Command, batches []kvstore.Batch, args []string) error {
	if len(args) == 0 {
		return app.Usagef(cmd, `give at least one change: "put GUARD KEY VALUE" or "del GUARD KEY"`)
	}

	for len(args) > 0 {
		var guard, value string
		var change kvstore.Change
		switch {
		case args[0] == "put" && len(args) >= 4:
			guard, change, value = args[1], kvstore.Change{Key: args[2]}, args[3]
			args = args[4:]
		case args[0] == "del" && len(args) >= 3:
			guard, change = args[1], kvstore.Change{Key: args[2], Delete: true}
			args = args[3:]
		case strings.HasPrefix(args[0], "-"):
			return app.Usagef(cmd, "put %.40q before the first change, if it is a flag", args[0])
		default:
			return app.Usagef(cmd, `expected "put GUARD KEY VALUE" or "del GUARD KEY" at %.60q`, strings.Join(args, " "))
		}

		if !change.Delete {
			var err error
			if change.Value, err = valueOf(cmd.Context(), o.App, change.Key, value, o.base64); err != nil {
				return app.WithCommand(cmd, fmt.Errorf("records of %q: %w", guard, err))
			}
		}

		i := slices.IndexFunc(batches, func(b kvstore.Batch) bool { return b.Sequencer.Lock == guard })
		if i < 0 {
			err := fmt.Errorf(`%w: no sequencer gives access to the records of %q; name all the locks in one "fencelock lock"`,
				fencing.ErrWrongGuard, guard)
			return app.WithCommand(cmd, err)
		}
		batches[i].Changes = append(batches[i].Changes, change)
	}
	return nil
}

// committed is the result of a commit. It prints nothing in table format.
type committed struct {
	Revision int64 `json:"revision,string"`
}

func (committed) Table(io.Writer) {}
