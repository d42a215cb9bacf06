package cli

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/console"
	"github.com/fencelock/fencelock/client/httpapi"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/config"
)

func newGatewayCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "gateway",
		Short: "Serve the HTTP API and the console for a remote cluster",
		Long: `Serve the HTTP API and the console for a cluster that runs elsewhere, or for an etcd without
fencelock's members, until SIGINT or SIGTERM. Members of fencelock serve it
themselves, at 127.0.0.1:2382.

It has no user: callers log in as themselves. With --client-cert and --client-key
it is served over TLS.`,
		Example: `  fencelock gateway --endpoints a.example:2379,b.example:2379 --listen-http 127.0.0.1:8080`,
		Args:    arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			logger := newLogger(a.queueStderr(), "warn", "console")
			logger = a.logs.Logger(logger)
			cfg, err := a.loadConfig(cmd)
			if err != nil {
				return err
			}
			address, _ := cfg.Server.HTTP()
			if address == "" {
				return usagef(cmd, `--listen-http is "off"`)
			}
			settings, err := cfg.Client.Config()
			if err != nil {
				return &usageError{err: err}
			}
			if settings.Username != "" {
				return usagef(cmd, "the gateway has no user of its own: omit --user; callers log in as themselves")
			}
			files := cfg.Server.ClientTLS
			secure, err := cluster.TLS{CertFile: files.Cert, KeyFile: files.Key, CAFile: files.CACert}.HTTPConfig(logger)
			if err != nil {
				return fmt.Errorf("gateway: %w", err)
			}
			settings.Logger = errorLogger(logger)
			api := httpapi.Config{Client: settings, Hosts: cfg.Server.HTTPHosts}
			return a.runGateway(cmd.Context(), address, api, console.Config{Break: cfg.Server.Break}, secure)
		}),
	}
	config.AddFlags(cmd.Flags(), "server.listen-http", "server.http-hosts", "server.console-break", "server.client-cert", "server.client-key", "server.client-cacert")
	return cmd
}

func (a *app) runGateway(ctx context.Context, address string, cfg httpapi.Config, pages console.Config, secure *tls.Config) error {
	server, err := serveHTTP(ctx, address, cfg, pages, secure)
	if err != nil {
		return fmt.Errorf("gateway: %w", err)
	}
	fmt.Fprintf(a.Stderr, "ready http=%s\n", server.url)
	select {
	case <-ctx.Done():
		return server.Close()
	case err := <-server.ended:
		return errors.Join(err, server.Close())
	}
}

// errorLogger returns a logger that passes errors on to logger, and drops everything else.
func errorLogger(logger *zap.Logger) *slog.Logger {
	out, _ := zap.NewStdLogAt(logger, zapcore.ErrorLevel) // fails only for an unknown level
	return slog.New(slog.NewTextHandler(out.Writer(), &slog.HandlerOptions{Level: slog.LevelError}))
}

// httpServer serves the HTTP API and the console on one address.
type httpServer struct {
	url    string
	pages  *console.Console
	api    *httpapi.API
	server *http.Server
	ended  chan error
}

// serveHTTP starts the server. If secure is nil, it uses plain HTTP.
func serveHTTP(ctx context.Context, address string, cfg httpapi.Config, pages console.Config, secure *tls.Config) (*httpServer, error) {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("HTTP API: %w", err)
	}
	pages.Client = cfg.Client
	shown, err := console.New(pages)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("console: %w", err), listener.Close())
	}
	cfg.Console = shown
	api, err := httpapi.New(cfg)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("HTTP API: %w", err), shown.Close(), listener.Close())
	}
	s := &httpServer{url: "http://" + listener.Addr().String(), pages: shown, api: api, server: httpapi.Server(api), ended: make(chan error, 1)}
	s.server.ErrorLog = log.New(io.Discard, "", 0) // callers receive their errors in the response
	if secure != nil {
		s.url, s.server.TLSConfig = "https://"+listener.Addr().String(), secure
	}
	go func() {
		if secure != nil {
			s.ended <- s.server.ServeTLS(listener, "", "")
		} else {
			s.ended <- s.server.Serve(listener)
		}
	}()
	return s, nil
}

// stopTime is how long clients have to read their responses after Close.
const stopTime = time.Second

// Close cancels waiting requests with an error that makes callers try another member.
func (s *httpServer) Close() error {
	stuck := time.AfterFunc(2*stopTime, func() { _ = s.server.Close() }) // a client that does not read keeps its request running
	defer stuck.Stop()
	err := errors.Join(s.api.Close(), s.pages.Close())
	ctx, cancel := context.WithTimeout(context.Background(), stopTime)
	defer cancel()
	if s.server.Shutdown(ctx) != nil { // a client does not read its response
		_ = s.server.Close()
	}
	return err
}

// besideMember serves the HTTP API of a member. It returns nil if the API is disabled, or
// if it uses the default address and the port is taken.
func besideMember(ctx context.Context, m *cluster.Member, member cluster.Config, all config.Config) (*httpServer, error) {
	address, optional := all.Server.HTTP()
	if address == "" {
		return nil, nil
	}
	secure, err := member.ClientTLS.HTTPConfig(member.Logger)
	if err != nil {
		return nil, err
	}
	endpoint := m.ClientAddrs()[0]
	if len(member.ListenClient) > 0 { // the advertised address may not work from this host
		endpoint = member.ListenClient[0]
	}
	toMember := client.Config{Endpoints: []string{endpoint}, TLS: member.ClientTLS.LoopbackConfig(), Namespace: all.Client.Namespace}
	toMember.Logger = errorLogger(member.Logger)
	api := httpapi.Config{Client: toMember, Hosts: all.Server.HTTPHosts, OnBehalf: m.OnBehalf, AsMember: m.AsMember, Health: m.StallErr}
	server, err := serveHTTP(ctx, address, api, console.Config{Break: all.Server.Break, AsMember: m.AsMember}, secure)
	if err != nil && optional {
		member.Logger.Info("the HTTP API is disabled on this member: " + err.Error())
		return nil, nil
	}
	return server, err
}
