package serve

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/secure/connlimit"
	"github.com/fencelock/fencelock/internal/secure/trust"
)

// NewGatewayCommand returns "fencelock gateway".
func NewGatewayCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "gateway",
		Short: "Serve the HTTP API and the console for a remote cluster",
		Long: `Serve the HTTP API and the console for a remote cluster or a plain etcd cluster, until the
command receives SIGINT or SIGTERM. Every fencelock member already serves the API and the
console, by default at 127.0.0.1:2382.

The gateway has no credentials of its own. Each caller logs in separately. To serve over
TLS, pass --client-cert and --client-key.

Beyond loopback, the gateway needs TLS, and serves only callers who log in, or whose
certificates it accepts with --client-cert-auth. --insecure lifts both rules.

` + hangupHelp,
		Example: `  fencelock gateway --endpoints a.example:2379,b.example:2379 --listen-http 127.0.0.1:8080`,
		Args:    app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error {
			logger := newLogger(a.QueueStderr(), "warn", "console")
			logger = a.Logs.Logger(logger)
			ctx, stop := catchHangups().handle(cmd.Context(), logger)
			defer stop()
			cmd.SetContext(ctx)

			cfg, err := a.LoadConfigQuietly(cmd)
			if err != nil {
				return err
			}
			for _, warning := range a.VariableWarnings(cfg) {
				logger.Warn(warning)
			}

			address, _ := cfg.Server.HTTP()
			if address == "" {
				return app.Usagef(cmd, `--listen-http is "off", but a gateway needs an address to listen on`)
			}

			settings, err := cfg.Client.Config()
			if err != nil {
				return &app.UsageError{Err: err}
			}
			if settings.Username != "" || settings.JWTFile != "" {
				return app.Usagef(cmd, "the gateway has no user of its own: omit --user and --jwt-file; callers log in as themselves")
			}

			files := trust.Files(cfg.Server.ClientTLS) // ignore the files in --tls-dir
			if err := files.Check("client"); err != nil {
				return &app.UsageError{Err: err}
			}
			reloader, err := trust.NewClientReloader(files, trust.Files{}, logger)
			if err != nil {
				return fmt.Errorf("gateway: %w", err)
			}

			settings.Logger = errorLogger(logger)
			api := gateway.Config{Client: settings, Hosts: cfg.Server.HTTPHosts}
			if !cfg.Server.Insecure && isBeyondLoopback(address) {
				if !files.Enabled() { // the message names the variable too, which is how a container gets its settings
					return app.Usagef(cmd, "the gateway would be open to the network at %s without TLS: pass --client-cert and "+
						"--client-key (--tls-dir is only for its connection to the cluster); "+
						"to start it anyway, pass --insecure or set FENCELOCK_SERVER_INSECURE=true", address)
				}
				api.RequireLogin = !files.ClientCertAuth
			}
			return runGateway(ctx, a, address, api, console.Config{Break: cfg.Server.Break}, reloader.HTTPConfig())
		}),
	}

	config.AddFlags(cmd.Flags(), "server.listen-http", "server.http-hosts", "server.console-break", "server.client-cert",
		"server.client-key", "server.client-cacert", "server.client-cert-auth", "server.insecure")
	return cmd
}

// isBeyondLoopback reports whether other hosts may be able to reach a listener at address.
func isBeyondLoopback(address string) bool {
	resolved, err := net.ResolveTCPAddr("tcp", address)
	return err != nil || !resolved.IP.IsLoopback()
}

func runGateway(ctx context.Context, a *app.App, address string, cfg gateway.Config, consoleConfig console.Config,
	tlsConfig *tls.Config) error {
	server, err := serveHTTP(ctx, address, connlimit.New(connlimit.ForClients()).Limit, cfg, consoleConfig, tlsConfig)
	if err != nil {
		return fmt.Errorf("gateway: %w", err)
	}
	fmt.Fprintf(a.Stderr, "ready http=%s\n", server.url)

	select {
	case <-ctx.Done():
		return server.Close()
	case err := <-server.served:
		return errors.Join(err, server.Close())
	}
}
