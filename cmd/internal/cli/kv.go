package cli

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv"
)

func newKVCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "kv",
		Short: "Read and write the records behind a lock's fence",
		Long: `Read and write the records behind a lock's fence.

GUARD is the lock that guards the records. Each command needs the holder's sequencer:
"fencelock lock GUARD -- COMMAND" puts it in ` + sequencerVariable + `, or for several
locks in ` + sequencersVariable + `. Once the lock has been released or lost, the store
refuses its sequencer, with exit code 3.`,
		Example: `  fencelock lock acct -- sh -c 'fencelock kv put acct balance 10'
  fencelock kv get acct balance --sequencer acct#33
  fencelock kv list acct --peek`,
		Args: noSuchCommand,
		RunE: commandMissing,
	}
	cmd.AddCommand(newKVGetCommand(a), newKVListCommand(a), newKVPutCommand(a), newKVDelCommand(a))
	return cmd
}

// guarded has the arguments, guard and key, and the flags that the kv commands share.
type guarded struct {
	*app
	guard, key  string
	sequencer   string
	peek        bool
	base64, raw bool
}

func (g *guarded) addSequencerFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&g.sequencer, "sequencer", "", "the holder's sequencer, LOCK#TOKEN (default "+sequencerVariable+", or the one of GUARD in "+sequencersVariable+")")
}

func (g *guarded) addPeekFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&g.peek, "peek", false, "read without a sequencer; do not base writes on the result, since no fence protects them")
}

// opened has access to a guard's records.
type opened struct {
	client *client.Client
	config config.Config
	kv     *kv.KV // nil with --peek
}

// open checks the arguments and calls f.
func (g *guarded) open(cmd *cobra.Command, f func(opened) error) error {
	if err := keys.CheckName(g.guard); err != nil {
		return misuse(cmd, err)
	}
	seq, err := g.sequencerFor(cmd)
	if err != nil {
		return err
	}
	return g.withClient(cmd, func(c *client.Client, cfg config.Config) error {
		at := opened{client: c, config: cfg}
		if !g.peek {
			if at.kv, err = c.KV(seq); err != nil {
				return misuse(cmd, err)
			}
		}
		return f(at)
	})
}

// sequencerFor returns the sequencer for the guard.
func (g *guarded) sequencerFor(cmd *cobra.Command) (fencing.Sequencer, error) {
	given := cmd.Flags().Changed("sequencer")
	if g.peek {
		if given {
			return fencing.Sequencer{}, usagef(cmd, "--peek reads without a sequencer; give either --peek or --sequencer")
		}
		return fencing.Sequencer{}, nil
	}
	text := g.sequencer
	if !given {
		text = g.fromEnvironment()
	}
	if text == "" {
		hint := ""
		if cmd.Flags().Lookup("peek") != nil {
			hint = "; to read without one, pass --peek"
		}
		return fencing.Sequencer{}, usagef(cmd, `no sequencer; run it under "fencelock lock %s -- COMMAND", or pass --sequencer%s`, g.guard, hint)
	}
	seq, err := fencing.ParseSequencer(text)
	if err != nil {
		return fencing.Sequencer{}, misuse(cmd, err)
	}
	if seq.Lock != g.guard {
		return fencing.Sequencer{}, misuse(cmd, fmt.Errorf("%w: %s does not give access to the records of %q; take that lock", fencing.ErrWrongGuard, seq, g.guard))
	}
	return seq, nil
}

// fromEnvironment returns the guard's sequencer from "fencelock lock". If there are only
// sequencers of other locks, it returns one of them, for the error message.
func (g *guarded) fromEnvironment() string {
	if one := g.env(sequencerVariable); one != "" {
		return one
	}
	lines := strings.Fields(g.env(sequencersVariable))
	for _, line := range lines {
		if seq, err := fencing.ParseSequencer(line); err == nil && seq.Lock == g.guard {
			return line
		}
	}
	if len(lines) > 0 {
		return lines[0]
	}
	return ""
}

// peekConfig returns the settings for reads without a token.
func (o opened) peekConfig() kv.Config {
	return kv.Config{Namespace: o.config.Client.Namespace, Timeout: o.config.Client.DialTimeout}
}

func newKVGetCommand(a *app) *cobra.Command {
	g := &guarded{app: a}
	cmd := &cobra.Command{
		Use:   "get GUARD KEY",
		Short: "Print one record",
		Long: `Print one record's value, byte for byte. On a terminal, text ends with a newline and
binary values are quoted, unless --raw is given.

"-o json" and "-o yaml" print the key, the value and its revision. Values that are not
UTF-8 are in base64, as the field "encoding" says. If there is no such key, the exit code
is 4.`,
		Args: arguments(2, 2, "GUARD and KEY"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			g.guard, g.key = args[0], args[1]
			if err := keys.CheckKey(g.key); err != nil {
				return misuse(cmd, err)
			}
			if g.raw && g.base64 {
				return usagef(cmd, "--raw and --base64 are mutually exclusive")
			}
			return g.open(cmd, func(at opened) error {
				if g.raw && at.config.Output != "table" {
					return usagef(cmd, "--raw prints bytes; leave -o %s out", at.config.Output)
				}
				return g.get(cmd.Context(), at)
			})
		}),
	}
	g.addSequencerFlag(cmd)
	g.addPeekFlag(cmd)
	cmd.Flags().BoolVar(&g.base64, "base64", false, "print the value in base64")
	cmd.Flags().BoolVar(&g.raw, "raw", false, "print the value unchanged on a terminal, too")
	return cmd
}

func (g *guarded) get(ctx context.Context, at opened) error {
	found, err := g.read(ctx, at)
	if err != nil {
		return err
	}
	if !found.Found {
		return fmt.Errorf("get %q of %q: %w", g.key, g.guard, errNotFound)
	}
	switch {
	case at.config.Output != "table":
		return g.print(at.config.Output, g.recordOf(found))
	case g.base64:
		return g.write(base64.StdEncoding.EncodeToString(found.Value) + "\n")
	case g.raw || !isTerminal(g.Stdout):
		return g.write(string(found.Value))
	}
	return g.write(onTerminal(found.Value))
}

func (g *guarded) read(ctx context.Context, at opened) (kv.Record, error) {
	if g.peek {
		return kv.Peek(ctx, at.client.Etcd(), g.guard, g.key, at.peekConfig())
	}
	return at.kv.Get(ctx, g.key)
}

func newKVListCommand(a *app) *cobra.Command {
	g := &guarded{app: a}
	cmd := &cobra.Command{
		Use:   "list GUARD [PREFIX]",
		Short: "Print several records",
		Long: `Print all records, or those whose keys begin with PREFIX, sorted by key. Unprintable
text is quoted. With "-o json" and "-o yaml", keys and values that are not UTF-8 are in
base64, as the fields "key_encoding" and "encoding" say.`,
		Args: arguments(1, 2, "GUARD and an optional PREFIX"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			g.guard = args[0]
			if len(args) == 2 {
				g.key = args[1]
			}
			if err := keys.CheckKeyPrefix(g.key); err != nil {
				return misuse(cmd, err)
			}
			return g.open(cmd, func(at opened) error { return g.list(cmd.Context(), at) })
		}),
	}
	g.addSequencerFlag(cmd)
	g.addPeekFlag(cmd)
	cmd.Flags().BoolVar(&g.base64, "base64", false, "print the values in base64")
	return cmd
}

func (g *guarded) list(ctx context.Context, at opened) error {
	found, err := g.readAll(ctx, at)
	if err != nil {
		return err
	}
	list := records{}
	for _, r := range found {
		list = append(list, g.recordOf(r))
	}
	return g.print(at.config.Output, list)
}

func (g *guarded) readAll(ctx context.Context, at opened) ([]kv.Record, error) {
	if g.peek {
		return kv.PeekList(ctx, at.client.Etcd(), g.guard, g.key, at.peekConfig())
	}
	return at.kv.List(ctx, g.key)
}

// maxValue is the maximum size of a request that a member can be configured for
// (cluster.Config).
const maxValue = 10 << 20

func newKVPutCommand(a *app) *cobra.Command {
	g := &guarded{app: a}
	cmd := &cobra.Command{
		Use:   "put GUARD KEY VALUE",
		Short: "Write one record",
		Long: `Write one record. If VALUE is "-", the value is read from standard input. Write "--"
before a value that begins with "-": fencelock kv put acct balance -- -5

Exit code 5 means that there was no answer, and the write may have been applied, or
may still be. Repeat the same command until it succeeds, or take the lock again and read
the record. A read with the same sequencer may come before the write.`,
		Args: arguments(3, 3, "GUARD, KEY and VALUE"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			g.guard, g.key = args[0], args[1]
			if err := keys.CheckKey(g.key); err != nil {
				return misuse(cmd, err)
			}
			return g.open(cmd, func(at opened) error { return g.put(cmd, at, args[2]) })
		}),
	}
	g.addSequencerFlag(cmd)
	cmd.Flags().BoolVar(&g.base64, "base64", false, "VALUE, or standard input, is base64")
	return cmd
}

func (g *guarded) put(cmd *cobra.Command, at opened, text string) error {
	value := []byte(text)
	if text == "-" {
		var err error
		if value, err = readValue(cmd.Context(), g.Stdin); err != nil {
			return misuse(cmd, err)
		}
	}
	if g.base64 {
		var err error
		if value, err = decodeBase64(value); err != nil {
			return usagef(cmd, "%w", err)
		}
	}
	revision, err := at.kv.Put(cmd.Context(), g.key, value)
	if err != nil {
		return err
	}
	return g.print(at.config.Output, written{keyOf(g.key), revision})
}

// readValue reads standard input until it ends or ctx ends.
func readValue(ctx context.Context, in io.Reader) ([]byte, error) {
	read, err := outlive(ctx, func() ([]byte, error) { return io.ReadAll(io.LimitReader(in, maxValue+1)) })
	switch {
	case err != nil:
		return nil, fmt.Errorf("read the value: %w", err)
	case len(read) > maxValue:
		return nil, &usageError{err: fmt.Errorf("the value has more than %d bytes, which no member accepts", maxValue)}
	}
	return read, nil
}

func newKVDelCommand(a *app) *cobra.Command {
	g := &guarded{app: a}
	cmd := &cobra.Command{
		Use:   "del GUARD KEY",
		Short: "Delete one record",
		Long: `Delete one record. The exit code is 4 if there is no such key, and 5 if there was no
answer: the record may or may not have been deleted.`,
		Args: arguments(2, 2, "GUARD and KEY"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			g.guard, g.key = args[0], args[1]
			if err := keys.CheckKey(g.key); err != nil {
				return misuse(cmd, err)
			}
			return g.open(cmd, func(at opened) error { return g.del(cmd.Context(), at) })
		}),
	}
	g.addSequencerFlag(cmd)
	return cmd
}

func (g *guarded) del(ctx context.Context, at opened) error {
	deleted, err := at.kv.Delete(ctx, g.key)
	if err != nil {
		return err
	}
	if !deleted {
		return fmt.Errorf("delete %q of %q: %w", g.key, g.guard, errNotFound)
	}
	return g.print(at.config.Output, removed{keyOf(g.key), true})
}

// These are the encodings of keys and values that are not text.
const (
	encodingUTF8   = "utf-8"
	encodingBase64 = "base64"
)

// recordKey is a record's key in a result.
type recordKey struct {
	Key         string `json:"key"`
	KeyEncoding string `json:"key_encoding,omitempty"` // "base64" if the key is not valid UTF-8
}

// record is a key with its value. Its revision is a string, like all numbers that can
// exceed 2^53.
type record struct {
	recordKey
	Value    string `json:"value"`
	Encoding string `json:"encoding"` // of the value
	Revision int64  `json:"revision,string"`

	raw    kv.Record
	base64 bool // show the value in base64 in table format
}

type records []record

// written is the result of a put, and removed that of a delete. Neither prints anything
// in table format.
type (
	written struct {
		recordKey
		Revision int64 `json:"revision,string"`
	}
	removed struct {
		recordKey
		Deleted bool `json:"deleted"`
	}
)

func (written) table(io.Writer) {}
func (removed) table(io.Writer) {}

func keyOf(key string) recordKey {
	text, encoding := encode([]byte(key))
	if encoding == encodingUTF8 {
		return recordKey{Key: text}
	}
	return recordKey{text, encoding}
}

func (g *guarded) recordOf(r kv.Record) record {
	text, encoding := encode(r.Value)
	if g.base64 {
		text, encoding = base64.StdEncoding.EncodeToString(r.Value), encodingBase64
	}
	return record{recordKey: keyOf(r.Key), Value: text, Encoding: encoding, Revision: r.Revision, raw: r, base64: g.base64}
}

func encode(b []byte) (text, encoding string) {
	if utf8.Valid(b) {
		return string(b), encodingUTF8
	}
	return base64.StdEncoding.EncodeToString(b), encodingBase64
}

func (r record) table(w io.Writer) { records{r}.table(w) }

func (list records) table(w io.Writer) {
	row(w, "KEY", "REVISION", "VALUE")
	for _, r := range list {
		value := visible(string(r.raw.Value))
		if r.base64 {
			value = r.Value
		}
		row(w, visible(r.raw.Key), strconv.FormatInt(r.Revision, 10), value)
	}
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
