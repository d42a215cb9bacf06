package locks

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/kvimport"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/shell"
)

// NewKVCommand returns "fencelock kv".
func NewKVCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "kv",
		Short: "Read and write records in the fenced key-value store",
		Long: `Read and write records in the fenced key-value store, which is part of the cluster.

GUARD is the name of the lock that guards the records. Most commands require the holder's
sequencer (NAME#TOKEN). "fencelock lock GUARD -- COMMAND" passes it to COMMAND in
` + sequencerVariable + `, or in ` + sequencersVariable + ` if you name several locks. After the lock
is released or lost, the store refuses its sequencer and these commands exit with 3.`,
		Example: `  fencelock lock acct -- sh -c 'fencelock kv put acct balance 10'
  fencelock kv get acct balance --sequencer acct#33
  fencelock kv list acct --peek`,
		Args: app.NoSuchCommand,
		RunE: app.CommandMissing,
	}
	cmd.AddCommand(newKVGetCommand(a), newKVListCommand(a), newKVPutCommand(a), newKVDelCommand(a), newKVCommitCommand(a),
		newKVImportCommand(a))
	return cmd
}

// kvOptions holds the arguments and flags that the kv commands share.
type kvOptions struct {
	*app.App
	guard, key  string
	sequencer   string
	peek        bool
	base64, raw bool
}

func (o *kvOptions) addSequencerFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.sequencer, "sequencer", "",
		"the holder's sequencer, NAME#TOKEN (default: "+sequencerVariable+", or GUARD's line in "+sequencersVariable+")")
}

func (o *kvOptions) addPeekFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&o.peek, "peek", false, "read without a sequencer; the read is not fenced, so do not base a write on it")
}

// kvAccess gives access to a guard's records.
type kvAccess struct {
	client *app.Client
	config config.Config
	kv     kv.KV // nil with --peek
}

// open checks the arguments and calls f.
func (o *kvOptions) open(cmd *cobra.Command, f func(kvAccess) error) error {
	if err := fencing.CheckName(o.guard); err != nil {
		return app.WithCommand(cmd, err)
	}
	seq, err := o.sequencerFor(cmd)
	if err != nil {
		return err
	}

	return withClientFor(o.App, cmd, o.guard, func(c *app.Client, cfg config.Config) error {
		store := kvAccess{client: c, config: cfg}
		if !o.peek {
			if store.kv, err = c.KV(seq); err != nil {
				return app.WithCommand(cmd, err)
			}
		}
		return f(store)
	})
}

// sequencerFor returns the sequencer for the guard.
func (o *kvOptions) sequencerFor(cmd *cobra.Command) (fencing.Sequencer, error) {
	given := cmd.Flags().Changed("sequencer")
	if o.peek {
		if given {
			return fencing.Sequencer{}, app.Usagef(cmd, "--peek reads without a sequencer; give either --peek or --sequencer")
		}
		return fencing.Sequencer{}, nil
	}

	text := o.sequencer
	if !given {
		text = o.fromEnvironment()
	}
	if text == "" {
		hint := ""
		if cmd.Flags().Lookup("peek") != nil {
			hint = "; to read without one, pass --peek"
		}
		return fencing.Sequencer{}, app.Usagef(cmd, `no sequencer; run it under "%s -- COMMAND", or pass --sequencer%s`,
			shell.Command("lock", []string{o.guard}), hint)
	}

	seq, err := fencing.ParseSequencer(text)
	if err != nil {
		return fencing.Sequencer{}, app.WithCommand(cmd, err)
	}
	if seq.Lock != o.guard {
		err := fmt.Errorf("%w: %s does not give access to the records of %q; take that lock", fencing.ErrWrongGuard, seq, o.guard)
		return fencing.Sequencer{}, app.WithCommand(cmd, err)
	}
	return seq, nil
}

// fromEnvironment returns the guard's sequencer from "fencelock lock". If there are only
// sequencers of other locks, it returns one of them, for the error message.
func (o *kvOptions) fromEnvironment() string {
	if one := o.Getenv(sequencerVariable); one != "" {
		return one
	}

	lines := strings.Fields(o.Getenv(sequencersVariable))
	for _, line := range lines {
		if seq, err := fencing.ParseSequencer(line); err == nil && seq.Lock == o.guard {
			return line
		}
	}
	if len(lines) > 0 {
		return lines[0]
	}
	return ""
}

func newKVGetCommand(a *app.App) *cobra.Command {
	o := &kvOptions{App: a}
	cmd := &cobra.Command{
		Use:   "get GUARD KEY",
		Short: "Print one record",
		Long: `Print one record's value, byte for byte. On a terminal, a newline is added to text and
binary values are quoted, unless you pass --raw. If the key does not exist, the exit code
is 4.

With "-o json" or "-o yaml", the output contains the key, the value and its revision. A
value that is not valid UTF-8 is encoded in base64, as the "encoding" field indicates.`,
		Example: `  fencelock lock acct -- fencelock kv get acct balance
  fencelock kv get acct balance --peek`,
		Args: app.Args(2, 2, "GUARD and KEY"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			o.guard, o.key = args[0], args[1]
			if err := fencing.CheckKey(o.key); err != nil {
				return app.WithCommand(cmd, err)
			}
			if o.raw && o.base64 {
				return app.Usagef(cmd, "--raw and --base64 are mutually exclusive")
			}

			return o.open(cmd, func(store kvAccess) error {
				if o.raw && store.config.Output != "table" {
					return app.Usagef(cmd, "--raw prints bytes; omit -o %s", store.config.Output)
				}
				return o.get(cmd.Context(), store)
			})
		}),
	}

	o.addSequencerFlag(cmd)
	o.addPeekFlag(cmd)
	cmd.Flags().BoolVar(&o.base64, "base64", false, "print the value in base64")
	cmd.Flags().BoolVar(&o.raw, "raw", false, "print the value unchanged, even on a terminal")
	return cmd
}

func (o *kvOptions) get(ctx context.Context, store kvAccess) error {
	found, err := o.read(ctx, store)
	if err != nil {
		return err
	}
	if !found.Found {
		return fmt.Errorf("get %q of %q: %w", o.key, o.guard, app.ErrNotFound)
	}

	switch {
	case store.config.Output != "table":
		return o.Print(store.config.Output, o.recordOf(found))
	case o.base64:
		return o.Write(base64.StdEncoding.EncodeToString(found.Value) + "\n")
	case o.raw || !output.IsTerminal(o.Stdout):
		return o.Write(string(found.Value))
	}
	return o.Write(output.SafeValue(found.Value))
}

func (o *kvOptions) read(ctx context.Context, store kvAccess) (kv.Record, error) {
	if o.peek {
		return store.client.Peek(ctx, o.guard, o.key)
	}
	return store.kv.Get(ctx, o.key)
}

// maxValueSize is the largest value that a command accepts.
const maxValueSize = kvimport.MaxValue

func newKVPutCommand(a *app.App) *cobra.Command {
	o := &kvOptions{App: a}
	cmd := &cobra.Command{
		Use:   "put GUARD KEY VALUE",
		Short: "Write one record",
		Long: `Write one record. If VALUE is "-", the value is read from standard input. Write "--"
before a value that begins with "-": fencelock kv put acct balance -- -5

Exit code 5 means that the cluster did not respond. The write may have been applied, or may
still be applied later. Retry the same command until it succeeds, or acquire the lock again
and then read the record. Do not rely on a read with the same sequencer, because the
pending write could still be applied after that read.`,
		Example: `  fencelock lock acct -- fencelock kv put acct balance 10`,
		Args:    app.Args(3, 3, "GUARD, KEY and VALUE"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			o.guard, o.key = args[0], args[1]
			if err := kvstore.CheckNewKey(o.key); err != nil {
				return app.WithCommand(cmd, err)
			}
			return o.open(cmd, func(store kvAccess) error { return o.put(cmd, store, args[2]) })
		}),
	}

	o.addSequencerFlag(cmd)
	cmd.Flags().BoolVar(&o.base64, "base64", false, "decode VALUE or standard input from base64")
	return cmd
}

func (o *kvOptions) put(cmd *cobra.Command, store kvAccess, text string) error {
	value, err := valueOf(cmd.Context(), o.App, o.key, text, o.base64)
	if err != nil {
		return app.WithCommand(cmd, err)
	}

	revision, err := store.kv.Put(cmd.Context(), o.key, value)
	if err != nil {
		return err
	}
	return o.Print(store.config.Output, written{keyOf(o.key), revision})
}

// valueOf returns the value that a VALUE argument gives a key: the argument itself, or standard input for a dash.
func valueOf(ctx context.Context, a *app.App, key, arg string, isBase64 bool) ([]byte, error) {
	value := []byte(arg)
	if arg == input.Stdin {
		stdin, err := a.TakeStdin(fmt.Sprintf("the value of %.60q", key))
		if err != nil {
			return nil, err
		}
		if value, err = readValue(ctx, stdin); err != nil {
			return nil, err
		}
	}
	if !isBase64 {
		return value, nil
	}

	value, err := decodeBase64(input.Decode(value))
	if err != nil {
		return nil, &app.UsageError{Err: fmt.Errorf("%.60q: %w", key, err)}
	}
	return value, nil
}

// readValue reads standard input until it ends or ctx ends.
func readValue(ctx context.Context, in io.Reader) ([]byte, error) {
	read, err := app.RunCancelable(ctx, func() ([]byte, error) { return io.ReadAll(io.LimitReader(in, maxValueSize+1)) })
	switch {
	case err != nil:
		return nil, fmt.Errorf("read the value: %w", err)
	case len(read) > maxValueSize:
		return nil, &app.UsageError{Err: fmt.Errorf("the value is larger than the limit of %d bytes", maxValueSize)}
	}
	return read, nil
}

func newKVDelCommand(a *app.App) *cobra.Command {
	o := &kvOptions{App: a}
	cmd := &cobra.Command{
		Use:   "del GUARD KEY",
		Short: "Delete one record",
		Long: `Delete one record. The exit code is 4 if the key does not exist. It is 5 if the cluster
did not respond, in which case the record may or may not have been deleted.`,
		Example: `  fencelock lock acct -- fencelock kv del acct balance`,
		Args:    app.Args(2, 2, "GUARD and KEY"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			o.guard, o.key = args[0], args[1]
			if err := fencing.CheckKey(o.key); err != nil {
				return app.WithCommand(cmd, err)
			}
			return o.open(cmd, func(store kvAccess) error { return o.del(cmd.Context(), store) })
		}),
	}

	o.addSequencerFlag(cmd)
	return cmd
}

func (o *kvOptions) del(ctx context.Context, store kvAccess) error {
	deleted, err := store.kv.Delete(ctx, o.key)
	if err != nil {
		return err
	}
	if !deleted {
		return fmt.Errorf("delete %q of %q: %w", o.key, o.guard, app.ErrNotFound)
	}
	return o.Print(store.config.Output, removed{keyOf(o.key), true})
}

// decodeBase64 decodes standard base64 with or without padding.
func decodeBase64(text []byte) ([]byte, error) {
	joined := strings.TrimRight(strings.Join(strings.Fields(string(text)), ""), "=")
	value, err := base64.RawStdEncoding.DecodeString(joined)
	if err != nil {
		return nil, fmt.Errorf("the value is not valid base64: %w", err)
	}
	return value, nil
}
