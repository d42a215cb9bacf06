package locks

import (
	"context"
	"fmt"
	"iter"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

const (
	// A list is printed in parts. A part is full once it has this many records, or its values have this many bytes.
	partRecords = 1000
	partBytes   = 1 << 20
)

func newKVListCommand(a *app.App) *cobra.Command {
	o := &kvOptions{App: a}
	cmd := &cobra.Command{
		Use:   "list [GUARD | PREFIX/] [KEY_PREFIX]",
		Short: "Print the records of one lock, or of all locks under a prefix",
		Long: `Print the records of the lock GUARD, sorted by key. If the argument ends in "/", print
those of all locks under that prefix, and without an argument, those of all locks that you
may read. Both require --peek. KEY_PREFIX selects the keys that begin with it.

All records are read at one revision, so balances add up even while transfers run. A long
list is printed as it is read. If it fails midway, for example because the members have
compacted that revision, its last line says so and the exit code is not 0.

Unprintable text is quoted, and on a terminal long values are cut. With "-o json" and
"-o yaml", keys and values that are not valid UTF-8 are encoded in base64, as the
"key_encoding" and "encoding" fields indicate.`,
		Example: `  fencelock kv list accounts/42 --peek
  fencelock kv list accounts/ --peek
  fencelock kv list accounts/ balance --peek -o json`,
		Args: app.Args(0, 2, "at most GUARD or PREFIX/, and KEY_PREFIX"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 {
				o.key = args[1]
			}
			if err := kvstore.CheckKeyPrefix(o.key); err != nil {
				return app.WithCommand(cmd, err)
			}

			switch {
			case len(args) == 0:
				return o.listUnder(cmd, "")
			case strings.HasSuffix(args[0], "/"):
				return o.listUnder(cmd, args[0])
			}
			o.guard = args[0]
			return o.open(cmd, func(store kvAccess) error { return o.listLock(cmd.Context(), store) })
		}),
	}

	o.addSequencerFlag(cmd)
	o.addPeekFlag(cmd)
	cmd.Flags().BoolVar(&o.base64, "base64", false, "print the values in base64")
	return cmd
}

// listLock prints the records of the guard.
func (o *kvOptions) listLock(ctx context.Context, store kvAccess) error {
	none := fmt.Sprintf("the lock %q has no records", o.guard)
	if o.key != "" {
		none += fmt.Sprintf(" under the prefix %q", o.key)
	}

	if o.peek {
		if o.key == "" {
			none += fmt.Sprintf("; for the locks under it, list %q", o.guard+"/")
		}
		return o.printRecords(store.config, kvstore.PeekLock(ctx, store.client.Core, o.guard, o.key), none)
	}

	fenced := func(yield func(kv.LockRecord, error) bool) {
		for r, err := range store.kv.Scan(ctx, o.key, "") {
			if !yield(kv.LockRecord{Lock: o.guard, Record: r}, err) {
				return
			}
		}
	}
	return o.printRecords(store.config, fenced, none)
}

// listUnder prints the records of the locks under a prefix. The empty prefix means all that the user may read.
func (o *kvOptions) listUnder(cmd *cobra.Command, prefix string) error {
	if err := fencing.CheckPrefix(prefix); err != nil {
		return app.WithCommand(cmd, err)
	}
	if !o.peek || cmd.Flags().Changed("sequencer") {
		return app.Usagef(cmd, "a sequencer gives access to only one lock; name that lock, or pass --peek and no --sequencer to list several")
	}

	ctx := cmd.Context()
	return withClientFor(o.App, cmd, prefix, func(c *app.Client, cfg config.Config) error {
		// Settle the prefixes first, because a list cannot start over once a part of it has been printed.
		prefixes := []string{prefix}
		if prefix == "" {
			err := withOwnPrefixes(cmd, c, cfg, "", func(own []string) error {
				prefixes = own
				return inspect.CheckRead(ctx, c.Core, own[0])
			})
			if err != nil {
				return err
			}
		}

		none := "no lock"
		if prefixes[0] != "" {
			none += " under " + listPrefixes(prefixes)
		}
		none += " has records"
		if o.key != "" {
			none += fmt.Sprintf(" whose keys begin with %q", o.key)
		}
		return o.printRecords(cfg, kvstore.PeekAll(ctx, c.Core, prefixes...), none)
	})
}

// printRecords prints the records whose keys begin with o.key, part by part. If there are none, it adds the note none.
func (o *kvOptions) printRecords(cfg config.Config, found iter.Seq2[kv.LockRecord, error], none string) error {
	part := recordList{records: []record{}, severalLocks: o.guard == "", width: o.Screen(o.Stdout).Width}
	size, first := 0, true
	for r, err := range found {
		if err != nil {
			if !first {
				_ = o.Write(output.IncompleteLine) // err says more than a failure to write would
			}
			return err
		}
		if !strings.HasPrefix(r.Key, o.key) {
			continue
		}

		// A full part waits for the next record, which shows that it is not the last.
		if len(part.records) >= partRecords || size >= partBytes {
			if err := o.PrintPart(cfg.Output, part, first, false); err != nil {
				return err
			}
			part.records, size, first = nil, 0, false
		}

		listed := o.recordOf(r.Record)
		if part.severalLocks {
			listed.Lock = r.Lock
		}
		part.records = append(part.records, listed)
		size += len(r.Value)
	}

	if err := o.PrintPart(cfg.Output, part, first, true); err != nil || len(part.records) > 0 {
		return err
	}
	o.NoteEmpty(cfg, none)
	return nil
}
