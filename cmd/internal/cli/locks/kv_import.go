package locks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/kvimport"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

const nothingWritten = "nothing was written"

// importOptions holds the arguments and flags of "kv import".
type importOptions struct {
	*app.App
	guard, path string
	sequencers  []string
	overwrite   bool
	wait        time.Duration
}

func newKVImportCommand(a *app.App) *cobra.Command {
	o := &importOptions{App: a, wait: 30 * time.Second}
	cmd := &cobra.Command{
		Use:   "import [GUARD] FILE",
		Short: `Write the records that "kv list -o json" has printed`,
		Long: `Write the records that "fencelock kv list -o json" has printed. If FILE is "-", they are
read from standard input. The list of a single lock names no lock, so pass that as GUARD.

Nothing is written if the input has a mistake, or if a record is stored with another value
and --overwrite is not set. Records that already have the same value are skipped, so you can
run the command again after any failure. Records that are not in the input stay as they are.

The command needs no sequencer. It writes behind the fences, and waits for a lock that is
held. Under "fencelock lock", it uses the locks that it is given. It writes in batches, so
others can see an import that is half done. The records of one lock are written in one commit
if they are at most 100, with 1 MiB of values.

The input may also be several lists, or single records, as jq prints them. Keep the fields
"encoding" and "key_encoding". Revisions are ignored. A large input is copied to a temporary
file in $TMPDIR.`,
		Example: `  fencelock kv list accounts/ --peek -o json >accounts.json
  fencelock kv import accounts.json
  fencelock kv list acct --peek -o json | fencelock kv import copy -`,
		Args: app.Args(1, 2, `FILE or "-", with an optional GUARD before it`),
		RunE: app.Interruptible(o.run),
	}

	cmd.Flags().BoolVar(&o.overwrite, "overwrite", false, "replace records that have another value")
	cmd.Flags().Var(&app.DurationValue{To: &o.wait, Given: true}, "wait", "how long one batch may wait for its locks and the cluster")
	cmd.Flags().StringArrayVar(&o.sequencers, "sequencer", nil,
		"the sequencer of a lock that you hold; repeat it for each lock (default: "+sequencerVariable+" or "+sequencersVariable+")")
	return cmd
}

func (o *importOptions) run(cmd *cobra.Command, args []string) error {
	o.path = args[len(args)-1]
	if len(args) == 2 {
		o.guard = args[0]
		if strings.HasSuffix(o.guard, "/") || o.guard == "-" {
			return app.Usagef(cmd, "want one lock and then FILE; the list of a prefix names its locks, and needs only FILE")
		}
		if err := fencing.CheckName(o.guard); err != nil {
			return app.WithCommand(cmd, err)
		}
	}
	if o.wait == 0 {
		return app.Usagef(cmd, "--wait must be more than 0")
	}

	ctx := cmd.Context()
	return o.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
		held, err := o.heldLocks(c)
		if err != nil {
			return app.WithCommand(cmd, err)
		}

		list, err := o.read(ctx)
		if err != nil {
			return app.WithCommand(cmd, fmt.Errorf("%s: %w", nothingWritten, err))
		}
		defer list.Close()

		show, end := o.Progress("comparing " + output.Count(list.Len(), "record"))
		plan, err := kvimport.Importer{Client: c.Client, Held: held, Overwrite: o.overwrite, Wait: o.wait}.Compare(ctx, list, show)
		end()
		if err != nil {
			return app.WithCommand(cmd, fmt.Errorf("%s: %w", nothingWritten, o.explain(ctx, c, err)))
		}

		show, end = o.Progress("importing " + output.Count(list.Len(), "record"))
		show(0, list.Len())
		result, err := plan.Write(ctx, show)
		end()
		if err != nil {
			err = o.explain(ctx, c, err)
			return app.WithCommand(cmd, fmt.Errorf("%w\n%s", err, describePartial(result, list.Len())))
		}
		return o.Print(cfg.Output, imported{result})
	})
}

// heldLocks returns the records behind the caller's sequencers. Otherwise, the import would wait for its own caller.
func (o *importOptions) heldLocks(c *app.Client) (map[string]kv.KV, error) {
	texts := o.sequencers
	if len(texts) == 0 {
		texts = strings.Fields(cmp.Or(o.Getenv(sequencerVariable), o.Getenv(sequencersVariable)))
	}

	held := map[string]kv.KV{}
	for _, text := range texts {
		seq, err := fencing.ParseSequencer(text)
		if err != nil {
			return nil, err
		}
		if held[seq.Lock], err = c.KV(seq); err != nil {
			return nil, err
		}
	}
	return held, nil
}

// inputName names the input in messages.
func (o *importOptions) inputName() string {
	if o.path == "-" {
		return "standard input"
	}
	return output.Visible(o.path)
}

// read reads and checks the whole input, until ctx ends.
func (o *importOptions) read(ctx context.Context) (*kvimport.List, error) {
	list, err := app.RunCancelable(ctx, func() (*kvimport.List, error) {
		path, stdin, err := o.FileArg(o.path)
		if err != nil {
			return nil, err
		}
		if stdin != nil {
			return kvimport.Read(stdin, o.guard)
		}

		file, err := os.Open(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, &app.UsageError{Err: err, Hint: `the last argument is the file, or "-" for standard input`}
		}
		if err != nil {
			return nil, err
		}
		defer file.Close()
		return kvimport.Read(file, o.guard)
	})

	if _, ok := errors.AsType[*kvimport.InputError](err); ok {
		return nil, &app.UsageError{Err: fmt.Errorf("%s, %w", o.inputName(), err)}
	}
	return list, err
}

// explain adds the cure to an error of the import. It replaces the messages that would list all the locks of a batch.
func (o *importOptions) explain(ctx context.Context, c *app.Client, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if conflict, ok := errors.AsType[*kvimport.ConflictError](err); ok {
		return fmt.Errorf("%s, %w; to replace stored values, pass --overwrite", o.inputName(), conflict)
	}
	failed, ok := errors.AsType[*kvimport.BatchError](err)
	if !ok {
		return err
	}

	switch {
	case isDenied(err):
		refusal := c.Core.Conn.RefusalError(fmt.Sprintf("%s, line %d", o.inputName(), failed.Line), rpctypes.ErrPermissionDenied)
		return fmt.Errorf("%w, to read and write", explainDenial(refusal, failed.Lock))
	case errors.Is(err, rpctypes.ErrRequestTooLarge):
		return fmt.Errorf("%s, line %d: the record is larger than the members accept in one request", o.inputName(), failed.Line)
	case errors.Is(err, client.ErrLocked):
		return fmt.Errorf("%w\nstop the holder, or raise --wait", failed.Err)
	case errors.Is(err, rpctypes.ErrNoSpace) && errors.Is(err, fencing.ErrUncertain): // etcd applies the write that fills it
		return &app.ExitError{Code: app.ExitUncertain, Err: c.Core.Conn.RefusalError("write a batch", rpctypes.ErrNoSpace)}
	case errors.Is(err, rpctypes.ErrNoSpace):
		return c.Core.Conn.RefusalError("write a batch", rpctypes.ErrNoSpace)
	case errors.Is(err, fencing.ErrUncertain):
		return fmt.Errorf("write a batch: %w: no answer from the cluster", fencing.ErrUncertain)
	case errors.Is(err, fencing.ErrUnavailable):
		return c.Core.Conn.Unavailable()
	}
	return failed.Err
}

// describePartial says how far an import has got before it failed. A write that was not acknowledged may have been applied too.
func describePartial(r kvimport.Result, total int64) string {
	return fmt.Sprintf("%d of %s are known to be stored; run the command again to import the rest",
		r.Created+r.Replaced+r.Unchanged, output.Count(total, "record"))
}

// imported is the result of an import.
type imported struct{ kvimport.Result }

func (r imported) Table(w io.Writer) {
	output.Row(w, fmt.Sprintf("%s created, %d replaced, %d unchanged", output.Count(r.Created, "record"), r.Replaced, r.Unchanged))
}
