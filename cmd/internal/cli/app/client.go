package app

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/config"
)

// WithClient calls f with a client and closes the client.
func (a *App) WithClient(cmd *cobra.Command, f func(*client.Client, config.Config) error) error {
	cfg, err := a.LoadConfig(cmd)
	if err != nil {
		return err
	}
	stopProbing := a.ReportRefused(cmd.Context())
	defer stopProbing()
	c, err := Connect(cmd.Context(), cfg)
	if err != nil {
		return fmt.Errorf("%s: %w", CommandName(cmd), err)
	}
	return errors.Join(f(c, cfg), c.Close())
}

// Connect is like NewClient, but returns when ctx ends: a login may take up to
// RequestTimeout.
func Connect(ctx context.Context, cfg config.Config) (*client.Client, error) {
	if cfg.Client.User == "" {
		return NewClient(cfg)
	}
	c, err := RunCancelable(ctx, func() (*client.Client, error) { return NewClient(cfg) })
	if err != nil && ctx.Err() != nil {
		return nil, fmt.Errorf("log in: %w", err)
	}
	return c, err
}

// NewClient returns a client for the cluster in cfg, which the caller closes. It only
// connects if there is a user to log in.
func NewClient(cfg config.Config) (*client.Client, error) {
	settings, err := cfg.Client.Config()
	if err != nil {
		return nil, &UsageError{Err: err}
	}
	return client.New(settings)
}
