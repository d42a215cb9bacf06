package serve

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
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/secure/trust"
)

// httpServer serves the HTTP API and the console on one address.
type httpServer struct {
	url     string
	console *console.Console
	api     *gateway.API
	server  *http.Server
	served  chan error
}

// serveHTTP starts the server. If tlsConfig is nil, it uses plain HTTP. limit bounds its connections.
func serveHTTP(ctx context.Context, address string, limit func(net.Listener) net.Listener, cfg gateway.Config,
	consoleConfig console.Config, tlsConfig *tls.Config) (*httpServer, error) {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("HTTP API: %w; another process is listening there: stop it, or choose another port with --listen-http", err)
	}
	if err != nil {
		return nil, fmt.Errorf("HTTP API: %w", err)
	}
	listener = limit(listener)

	if cfg.AsMember != nil { // callers' passwords and the member's secret must not leave this host through a proxy
		cfg.Client.DialOptions = append(cfg.Client.DialOptions, grpc.WithNoProxy())
	}

	consoleConfig.Client = cfg.Client
	ui, err := console.New(consoleConfig)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("console: %w", err), listener.Close())
	}

	cfg.Console = ui
	api, err := gateway.New(cfg)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("HTTP API: %w", err), ui.Close(), listener.Close())
	}

	s := &httpServer{
		url:     "http://" + dialable(listener),
		console: ui,
		api:     api,
		server:  gateway.Server(api),
		served:  make(chan error, 1),
	}
	s.server.ErrorLog = log.New(io.Discard, "", 0) // callers receive their errors in the response
	if tlsConfig != nil {
		s.url = "https://" + dialable(listener)
		s.server.TLSConfig = tlsConfig
	}

	go func() {
		if tlsConfig != nil {
			s.served <- s.server.ServeTLS(trust.ExpiringListener(listener), "", "")
		} else {
			s.served <- s.server.Serve(listener)
		}
	}()
	return s, nil
}

// dialable returns a listener's address, with loopback in place of "all interfaces".
func dialable(listener net.Listener) string {
	address := *listener.Addr().(*net.TCPAddr)
	if address.IP.IsUnspecified() {
		address.IP = net.IPv4(127, 0, 0, 1)
	}
	return address.String()
}

// shutdownTimeout is how long clients have to read their responses after Close.
const shutdownTimeout = time.Second

// Close cancels waiting requests with an error that makes callers try another member.
func (s *httpServer) Close() error {
	// A client that does not read would keep its request running, so close the connections after a while.
	force := time.AfterFunc(2*shutdownTimeout, func() { _ = s.server.Close() })
	defer force.Stop()
	err := errors.Join(s.api.Close(), s.console.Close())

	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	if s.server.Shutdown(ctx) != nil { // a client is not reading its response
		_ = s.server.Close()
	}
	return err
}

// errorLogger returns a logger that passes errors on to logger, and drops everything else.
func errorLogger(logger *zap.Logger) *slog.Logger {
	out, _ := zap.NewStdLogAt(logger, zapcore.ErrorLevel) // fails only for an unknown level
	return slog.New(slog.NewTextHandler(out.Writer(), &slog.HandlerOptions{Level: slog.LevelError}))
}
