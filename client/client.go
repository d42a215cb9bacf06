package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/singleflight"

	"github.com/fencelock/fencelock/client/internal/conn"
	"github.com/fencelock/fencelock/client/internal/lease"
	"github.com/fencelock/fencelock/client/internal/queue"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv"
)

const (
	// DefaultEndpoint is the endpoint that a client uses if Config has none.
	DefaultEndpoint = "127.0.0.1:2379"

	// DefaultRequestTimeout is the default of Config.RequestTimeout.
	DefaultRequestTimeout = 5 * time.Second
)

// Config configures a client. The zero Config is ready to use, with one member on this
// machine.
type Config struct {
	Endpoints []string          // the members, as host:port or URLs; default DefaultEndpoint
	TTL       time.Duration     // of the default session, in whole seconds, at least MinTTL; default DefaultTTL
	Namespace string            // prefix of all keys; default keys.DefaultNamespace
	Owner     string            // name of this client, for people who look at a lock; default "host:pid"
	Labels    map[string]string // added to every claim, besides those of a Request

	TLS      *tls.Config // nil: no TLS
	TLSFiles TLSFiles    // used instead of TLS; the files can be rotated
	Username string      // an etcd user, if the cluster requires one
	Password string

	// RequestTimeout is how long to wait for the answer to a request; default DefaultRequestTimeout.
	// It does not limit the wait for a lock, which ends only with its context.
	RequestTimeout time.Duration

	Logger   *slog.Logger // default: none
	Observer Observer     // receives events for metrics and traces; default: none

	// Etcd is an existing client to use instead of Endpoints, TLS, TLSFiles and Username.
	// Close leaves it open. It sends each request to the next member in turn, while a
	// client made by this package stays with one that answers. Only its sessions are checked
	// for [ErrTwoClusters].
	Etcd *clientv3.Client
}

// TLSFiles names PEM files that are read again for every connection, so that a process
// uses a rotated certificate, key or CA without a restart. The zero TLSFiles names no
// files.
type TLSFiles struct {
	CACert    string // the CAs that sign the members' certificates; empty: the system's
	Cert, Key string // of this client; both or none
}

// Check reads the files. If one cannot be used, the error names it and says why.
func (f TLSFiles) Check() error { return conn.TLSFiles(f).Check() }

// ConfigFromEnv returns the Config that these environment variables describe. "fencelock lock" sets
// them for its command. If its settings come from a file, it names only that file, in FENCELOCK_CONFIG;
// ConfigFromEnv does not read it, and returns an error unless the endpoints are set, too.
//
//	FENCELOCK_CLIENT_ENDPOINTS   separated by commas
//	FENCELOCK_CLIENT_NAMESPACE
//	FENCELOCK_CLIENT_CACERT, FENCELOCK_CLIENT_CERT, FENCELOCK_CLIENT_KEY
//	FENCELOCK_CLIENT_USER, FENCELOCK_CLIENT_PASSWORD   or "name:password" in the first
func ConfigFromEnv() (Config, error) {
	env := func(name string) string { return os.Getenv("FENCELOCK_CLIENT_" + name) }
	if file := os.Getenv("FENCELOCK_CONFIG"); file != "" && env("ENDPOINTS") == "" {
		return Config{}, fmt.Errorf("the settings are in the file %s: read it with package config, or set FENCELOCK_CLIENT_ENDPOINTS", file)
	}
	user, password, _ := strings.Cut(env("USER"), ":")
	return Config{
		Endpoints: strings.FieldsFunc(env("ENDPOINTS"), func(r rune) bool { return r == ',' || r == ' ' }),
		Namespace: env("NAMESPACE"),
		TLSFiles:  TLSFiles{CACert: env("CACERT"), Cert: env("CERT"), Key: env("KEY")},
		Username:  user,
		Password:  cmp.Or(password, env("PASSWORD")),
	}, nil
}

// Client takes locks. Create one per process and share it. It is safe for concurrent use.
type Client struct {
	locker
	config  Config
	conn    *conn.Conn
	space   keys.Space
	store   kv.Config
	log     *slog.Logger
	clock   lease.Clock
	renewer *lease.Renewer
	monitor *queue.Monitor
	pending pending

	ctx  context.Context // ends with Close; for work that outlives a call
	stop context.CancelFunc
	work sync.WaitGroup // calls and goroutines that must end before the connection is closed

	current atomic.Pointer[Session] // the default session, if there is one
	opening singleflight.Group      // of the next one
	held    atomic.Int64            // claims of the handles that have not ended, in all sessions

	mu       sync.Mutex
	closed   bool
	refused  error                 // why no session may be opened, or nil
	started  bool                  // the goroutines that sessions need are running
	sessions map[*Session]struct{} // all sessions that have not ended
}

// New returns a client. It does not connect, unless it has to log in with a Username.
func New(cfg Config) (*Client, error) {
	space, err := keys.NewSpace(cfg.Namespace)
	if err != nil {
		return nil, err
	}
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	c := &Client{
		config:   cfg,
		space:    space,
		log:      cfg.Logger,
		clock:    lease.NewClock(),
		pending:  pending{byLock: map[string][]chan struct{}{}},
		sessions: map[*Session]struct{}{},
	}
	c.locker = locker{client: c}
	c.store = kv.Config{Backend: backend{c}, Space: space, Timeout: cfg.RequestTimeout, Refused: cfg.Observer.Refused}
	c.conn, err = conn.Dial(conn.Config{
		Endpoints:     cfg.Endpoints,
		TLS:           cfg.TLS,
		TLSFiles:      conn.TLSFiles(cfg.TLSFiles),
		Username:      cfg.Username,
		Password:      cfg.Password,
		Timeout:       cfg.RequestTimeout,
		Etcd:          cfg.Etcd,
		OnTwoClusters: c.endAllSessions,
		OnNewCluster: func(old, id uint64) {
			c.log.Error("the cluster has been replaced by a new or restored one: check that its records and users are there",
				"was", fmt.Sprintf("%x", old), "now", fmt.Sprintf("%x", id))
		},
		OnUnreachable: func(reason error) {
			c.log.Warn("cannot connect to any member, still trying", "endpoints", cfg.Endpoints, "error", reason)
		},
	})
	if err != nil {
		return nil, err
	}
	c.renewer = lease.NewRenewer(c.conn, c.clock, cfg.Observer.Renewed)
	c.monitor = queue.NewMonitor(c.conn)
	c.ctx, c.stop = context.WithCancel(context.Background())
	return c, nil
}

func (cfg Config) validate() error {
	if cfg.TTL != 0 {
		if err := checkTTL(cfg.TTL); err != nil {
			return err
		}
	}
	if cfg.RequestTimeout < 0 {
		return fmt.Errorf("request timeout %v: want more than zero, or zero for %v", cfg.RequestTimeout, DefaultRequestTimeout)
	}
	if cfg.TLS != nil && cfg.TLSFiles != (TLSFiles{}) {
		return errors.New("TLS and TLSFiles cannot both be set")
	}
	for _, endpoint := range cfg.Endpoints {
		if endpoint == "" {
			return errors.New("endpoints: one of them is empty; want host:port")
		}
	}
	return nil
}

func (cfg Config) withDefaults() Config {
	if len(cfg.Endpoints) == 0 {
		cfg.Endpoints = []string{DefaultEndpoint}
	}
	if cfg.TTL == 0 {
		cfg.TTL = DefaultTTL
	}
	if cfg.RequestTimeout == 0 {
		cfg.RequestTimeout = DefaultRequestTimeout
	}
	if cfg.Owner == "" {
		host, _ := os.Hostname()
		cfg.Owner = fmt.Sprintf("%s:%d", host, os.Getpid())
	}
	if cfg.Observer == nil {
		cfg.Observer = Observers{}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return cfg
}

// Etcd returns the underlying etcd client. Unless it is Config.Etcd, a watch that a member
// refuses ends all watches whose contexts have the same gRPC metadata, with that error.
func (c *Client) Etcd() *clientv3.Client { return c.conn.Etcd }

// ClusterID returns the ID of the cluster. It changes when the cluster is created anew or restored. If a
// session or lock finds that it has changed, the client logs an error, and carries on.
func (c *Client) ClusterID(ctx context.Context) (uint64, error) {
	return call(ctx, c, "read the cluster's ID", func(ctx context.Context) (uint64, error) { return conn.ClusterID(ctx, c.conn.Etcd) })
}

// queue returns the queue of a lock or semaphore, without the limit.
func (c *Client) queue(name string, mode keys.Mode) queue.Queue {
	return queue.Queue{Space: c.space, Lock: name, Mode: mode}
}

// claimValue returns the value of a claim that is put now, with the client's labels and these.
func (c *Client) claimValue(labels map[string]string) keys.ClaimValue {
	all := map[string]string{}
	maps.Copy(all, c.config.Labels)
	maps.Copy(all, labels)
	return keys.ClaimValue{Owner: c.config.Owner, Since: now(), Labels: all}
}

// first returns the first key that the i-th operation of a transaction has read, or nil.
func first(resp *clientv3.TxnResponse, i int) *mvccpb.KeyValue {
	if found := queue.Found(resp.Responses[i]); len(found) > 0 {
		return found[0]
	}
	return nil
}

// whyClosed returns nil until Close is called.
func (c *Client) whyClosed() error {
	if c.ctx.Err() != nil {
		return fmt.Errorf("client: %w", ErrClosed)
	}
	return nil
}

// enter makes Close wait until leave is called.
func (c *Client) enter() (leave func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, fmt.Errorf("client: %w", ErrClosed)
	}
	c.work.Add(1)
	return c.work.Done, nil
}

// background runs f in a goroutine that Close waits for. If the client is closed, it does
// nothing.
func (c *Client) background(f func()) {
	if leave, err := c.enter(); err == nil {
		go func() {
			defer leave()
			f()
		}()
	}
}

// whileOpen runs a caller's request. Close cancels it and waits for it.
func (c *Client) whileOpen(ctx context.Context, request func(context.Context) error) error {
	leave, err := c.enter()
	if err != nil {
		return err
	}
	defer leave()
	ctx, cancel := until(ctx, c.ctx)
	defer cancel()
	return c.orClosed(request(ctx))
}

// whileOpen is [Client.whileOpen] for a request with a result.
func whileOpen[T any](ctx context.Context, c *Client, request func(context.Context) (T, error)) (result T, err error) {
	err = c.whileOpen(ctx, func(ctx context.Context) (err error) {
		result, err = request(ctx)
		return err
	})
	return result, err
}

// call is [conn.Call] for a caller's request.
func call[T any](ctx context.Context, c *Client, op string, send func(context.Context) (T, error)) (T, error) {
	return whileOpen(ctx, c, func(ctx context.Context) (T, error) { return conn.Call(ctx, c.conn, op, send) })
}

// orClosed returns ErrClosed in place of err if the client has been closed, since that is
// probably why the request failed.
func (c *Client) orClosed(err error) error {
	switch {
	case err == nil || c.ctx.Err() == nil:
		return err
	case errors.Is(err, ErrUncertain):
		return fmt.Errorf("client: %w: %w", ErrClosed, err)
	}
	return fmt.Errorf("client: %w (%v)", ErrClosed, err)
}

// Close releases everything that the client holds and ends its goroutines. It returns
// within a few seconds even if no member answers. Locks that could not be released by
// then become free after their TTL. Close may be called twice.
func (c *Client) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.stop()
	c.work.Wait() // no session can be opened from here on
	err := closeAll(c.openSessions())
	c.renewer.Wait()
	c.conn.Close()
	return err
}

// closeAll closes sessions in parallel, because each may take a while.
func closeAll(sessions []*Session) error {
	errs := make([]error, len(sessions))
	var closing sync.WaitGroup
	for i, s := range sessions {
		closing.Go(func() { errs[i] = s.Close() })
	}
	closing.Wait()
	return errors.Join(errs...)
}

// Owner returns the name that this client gives in its claims: Config.Owner, or its default.
func (c *Client) Owner() string { return c.config.Owner }
