package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/logqueue"
	"github.com/fencelock/fencelock/config"
)

// app has what all commands share: the process, the configuration, the connection to the
// cluster, and the output.
type app struct {
	Process
	file    string          // value of --config
	cluster *config.Client  // connection settings; nil until the configuration has been read
	told    bool            // the user has been told why no endpoint answers
	logs    *logqueue.Queue // in front of Stderr; nil unless the command serves
}

// queueStderr puts a queue in front of standard error, so that a server goes on, and can end, when
// nobody reads it or its reader has exited. It returns the writer behind the queue, for a logger of a.logs.
func (a *app) queueStderr() io.Writer {
	signal.Ignore(syscall.SIGPIPE)
	direct := a.Stderr
	a.logs = new(logqueue.Queue)
	a.Stderr = a.logs.Writer(direct)
	if a.RedirectLogs != nil {
		a.RedirectLogs(a.Stderr)
	}
	return direct
}

// env returns an environment variable, or "" if it is not set.
func (a *app) env(name string) string {
	value := ""
	for _, entry := range a.Env { // if a variable is set twice, the last one is used
		if rest, ok := strings.CutPrefix(entry, name+"="); ok {
			value = rest
		}
	}
	return value
}

// loadConfig reads the settings for cmd. Its errors are usage errors.
func (a *app) loadConfig(cmd *cobra.Command) (config.Config, error) {
	if a.file == "" && cmd.Flags().Changed("config") {
		return config.Config{}, usagef(cmd, "--config: the file name is empty")
	}
	cfg, err := outlive(cmd.Context(), func() (config.Config, error) {
		return config.Load(config.Sources{Flags: cmd.Flags(), Env: a.Env, File: a.file})
	})
	switch {
	case err != nil && cmd.Context().Err() != nil:
		return config.Config{}, fmt.Errorf("read the configuration: %w", err)
	case err != nil:
		return config.Config{}, &usageError{err: err}
	}
	a.warnOfVariables(cmd.Name() == "show")
	a.cluster = &cfg.Client
	return cfg, nil
}

// newClient returns a client for the cluster in cfg, which the caller closes. It only
// connects if there is a user to log in.
func newClient(cfg config.Config) (*client.Client, error) {
	settings, err := cfg.Client.Config()
	if err != nil {
		return nil, &usageError{err: err}
	}
	return client.New(settings)
}

// withClient calls f with a client and closes the client.
func (a *app) withClient(cmd *cobra.Command, f func(*client.Client, config.Config) error) error {
	cfg, err := a.loadConfig(cmd)
	if err != nil {
		return err
	}
	defer a.tellOfRefusal(cmd.Context())()
	c, err := connect(cmd.Context(), cfg)
	if err != nil {
		return fmt.Errorf("%s: %w", commandName(cmd), err)
	}
	return errors.Join(f(c, cfg), c.Close())
}

// connect is like newClient, but returns when ctx ends: a login may take up to
// DialTimeout.
func connect(ctx context.Context, cfg config.Config) (*client.Client, error) {
	if cfg.Client.User == "" {
		return newClient(cfg)
	}
	c, err := outlive(ctx, func() (*client.Client, error) { return newClient(cfg) })
	if err != nil && ctx.Err() != nil {
		return nil, fmt.Errorf("log in: %w", err)
	}
	return c, err
}

// outlive returns the result of f, or an error if ctx ends first. It is for calls that
// cannot be interrupted, such as reading from a pipe. f then continues until the process
// exits.
func outlive[T any](ctx context.Context, f func() (T, error)) (T, error) {
	type made struct {
		value T
		err   error
	}
	done := make(chan made, 1)
	go func() {
		value, err := f()
		done <- made{value, err}
	}()
	select {
	case m := <-done:
		return m.value, m.err
	case <-ctx.Done():
		var none T
		return none, ctx.Err()
	}
}
