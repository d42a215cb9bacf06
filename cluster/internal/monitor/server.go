package monitor

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/address"
	"github.com/fencelock/fencelock/internal/secure/connlimit"
)

const (
	// readyTimeout is the timeout of a linearizable read, which normally takes a millisecond
	// or two.
	readyTimeout = time.Second

	// readTimeout limits how long a client may take to send a request, writeTimeout how long a
	// response may take, and idleTimeout how long a connection may be idle: scrapes come
	// every 15 s to 60 s.
	readTimeout  = 5 * time.Second
	writeTimeout = 10 * time.Second
	idleTimeout  = 2 * time.Minute

	// closeTimeout is how long Close waits for responses in progress. They would only report
	// that the member is stopping.
	closeTimeout = 200 * time.Millisecond

	// headerBytes limits the size of request headers.
	headerBytes = 16 << 10
)

// Server serves health and metrics from before the member is ready until it has stopped.
type Server struct {
	listener net.Listener
	http     *http.Server
	served   chan struct{} // closed when the listener's goroutine has ended
}

// Config is the configuration of a [Server].
type Config struct {
	Address string          // host:port
	Pool    *connlimit.Pool // limits the connections

	// Alive returns why the member should be restarted, or nil. It must not block.
	Alive func() error

	// Ready returns why the member does not serve, or nil. Its ctx ends after a second.
	Ready func(context.Context) error

	Metrics []prometheus.Collector // exported in addition to etcd's and Go's metrics in the default registry
	Log     *zap.Logger            // receives errors from net/http
}

// Listen starts a server.
func Listen(cfg Config) (*Server, error) {
	handler, err := newHandler(cfg)
	if err != nil {
		return nil, err
	}

	l, err := net.Listen("tcp", cfg.Address)
	if err != nil {
		return nil, fmt.Errorf("health and metrics: %w", address.ExplainBusy(err, "--listen-metrics"))
	}

	s := &Server{listener: l, served: make(chan struct{}), http: &http.Server{
		Handler:           handler,
		ReadTimeout:       readTimeout,
		ReadHeaderTimeout: readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    headerBytes,
		ErrorLog:          zap.NewStdLog(cfg.Log),
	}}
	go func() {
		defer close(s.served)
		_ = s.http.Serve(cfg.Pool.Limit(l)) // returns when Close is called
	}()
	return s, nil
}

// Address returns the address that the server listens on.
func (s *Server) Address() string { return s.listener.Addr().String() }

// Close stops the server. Responses in progress get a moment to finish.
func (s *Server) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	_ = s.http.Shutdown(ctx)
	_ = s.http.Close()
	<-s.served
}

func newHandler(cfg Config) (http.Handler, error) {
	own := prometheus.NewRegistry() // separate, because a process may run several members
	for _, m := range cfg.Metrics {
		if err := own.Register(m); err != nil {
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}

	both := prometheus.Gatherers{prometheus.DefaultGatherer, own}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", alive(cfg.Alive))
	mux.HandleFunc("GET /readyz", ready(cfg.Ready))
	mux.Handle("GET /metrics", promhttp.HandlerFor(both, promhttp.HandlerOpts{MaxRequestsInFlight: 4, Timeout: writeTimeout / 2}))
	return mux, nil
}

func alive(why func() error) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if err := why(); err != nil {
			answer(w, http.StatusServiceUnavailable, "not alive: "+err.Error())
			return
		}
		answer(w, http.StatusOK, "alive")
	}
}

func ready(why func(context.Context) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), readyTimeout)
		defer cancel()
		if err := why(ctx); err != nil {
			answer(w, http.StatusServiceUnavailable, "not ready: "+err.Error())
			return
		}
		answer(w, http.StatusOK, "ready")
	}
}

func answer(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_, _ = fmt.Fprintln(w, text)
}
