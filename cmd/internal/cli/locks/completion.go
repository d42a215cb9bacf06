package locks

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
)

const (
	completionTimeout = time.Second // if Tab takes longer, the shell seems to hang
	maxCompletions    = 200         // more words are no help
)

// completer completes arguments with what the cluster knows.
type completer struct{ app *app.App }

// AddCompletions adds completions from the cluster to the arguments of commands. If an
// error occurs, there are none.
func AddCompletions(a *app.App, root *cobra.Command) {
	c := completer{a}
	first := func(complete cobra.CompletionFunc) cobra.CompletionFunc {
		return func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return complete(cmd, args, typed)
		}
	}
	for path, complete := range map[string]cobra.CompletionFunc{
		"lock": c.commandLine, "once": c.commandLine, "locks": first(c.names), "watch": first(c.names),
		"history": first(c.names),
		"inspect": first(c.names), "break": first(c.names),
		"check": first(c.sequencers), "kv get": first(c.names), "kv put": first(c.names),
		"kv del": first(c.names), "kv list": first(c.names),
	} {
		if cmd, _, err := root.Find(strings.Fields(path)); err == nil {
			cmd.ValidArgsFunction = complete
			if cmd.Flags().Lookup("token") != nil {
				_ = cmd.RegisterFlagCompletionFunc("token", c.tokens) // fails only if it is called twice
			}
		}
	}
}

// commandLine completes the names before the "--", and leaves the rest to the
// shell.
func (c completer) commandLine(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
	if before := c.app.Args[:max(len(c.app.Args)-1, 0)]; slices.Contains(before, "--") {
		return nil, cobra.ShellCompDirectiveDefault
	}
	return c.names(cmd, args, typed)
}

// names returns the names of all locks that are held, except those given already.
func (c completer) names(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
	return c.complete(cmd, typed, func(info client.LockInfo) []string {
		if slices.Contains(args, info.Name) {
			return nil
		}
		return []string{cobra.CompletionWithDesc(info.Name, describe(info))}
	})
}

// sequencers returns the sequencers of exclusive holders.
func (c completer) sequencers(cmd *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
	prefix, _, _ := strings.Cut(typed, "#")
	return c.complete(cmd, prefix, func(info client.LockInfo) (words []string) {
		for _, h := range info.Holders {
			if h.Exclusive() {
				words = append(words, cobra.CompletionWithDesc(fencing.Sequencer{Lock: info.Name, Token: h.Token}.String(), describe(info)))
			}
		}
		return words
	})
}

// tokens returns the tokens of all claims on the lock in the first argument.
func (c completer) tokens(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	if len(args) == 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return c.complete(cmd, args[0], func(info client.LockInfo) (words []string) {
		if info.Name != args[0] {
			return nil
		}
		for _, h := range info.Holders {
			words = append(words, cobra.CompletionWithDesc(h.Token.String(), "holds: "+diagnose.ClaimOf(h).Who()))
		}
		for _, w := range info.Waiters {
			words = append(words, cobra.CompletionWithDesc(w.Token.String(), "waits: "+diagnose.ClaimOf(w).Who()))
		}
		return words
	})
}

// describe returns a short description of a lock.
func describe(info client.LockInfo) string {
	if len(info.Holders) == 0 {
		return "free"
	}
	text := diagnose.ClaimOf(info.Holders[0]).Who()
	if n := len(info.Waiters); n > 0 {
		text += fmt.Sprintf(", %d waiting", n)
	}
	return text
}

// complete returns words for the locks whose names begin with prefix. It ignores errors,
// because they would be printed in the middle of the command line.
func (c completer) complete(cmd *cobra.Command, prefix string, wordsOf func(client.LockInfo) []string) ([]string,
	cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
	defer cancel()
	words, _ := app.RunCancelable(ctx, func() ([]string, error) { return c.query(ctx, cmd, prefix, wordsOf) })
	return words, cobra.ShellCompDirectiveNoFileComp
}

func (c completer) query(ctx context.Context, cmd *cobra.Command, prefix string, wordsOf func(client.LockInfo) []string) ([]string, error) {
	var words []string
	cfg, err := config.Load(config.Sources{Flags: cmd.Flags(), Env: c.app.Env, File: c.app.ConfigFile})
	if err != nil {
		return nil, err
	}
	cfg.Client.RequestTimeout = min(cfg.Client.RequestTimeout, completionTimeout)
	cl, err := c.app.NewClient(cfg)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	for info, err := range cl.List(ctx, prefix) {
		if err != nil || len(words) >= maxCompletions {
			return words, err
		}
		if strings.HasPrefix(info.Name, prefix) {
			words = append(words, wordsOf(info)...)
		}
	}
	return words, nil
}
