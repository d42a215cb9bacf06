package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client/lease"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

const (
	// DefaultEndpoint is the endpoint that a client uses if Config has none.
	DefaultEndpoint = "127.0.0.1:2379"

	// DefaultDialTimeout is the default of Config.DialTimeout.
	DefaultDialTimeout = 5 * time.Second
)

// Config configures a client. The zero Config is ready to use, with one member on this
// machine.
type Config struct {
	Endpoints   []string          // the members, as host:port or URLs; default DefaultEndpoint
	TTL         time.Duration     // of the default session, in whole seconds, at least MinTTL; default DefaultTTL
	Namespace   string            // prefix of all keys; default keys.DefaultNamespace
	Owner       string            // name of this client, for people who look at a lock; default "host:pid"
	Labels      map[string]string // added to every claim, besides those of a Request
	TLS         *tls.Config       // nil: no TLS
	TLSFiles    TLSFiles          // used instead of TLS; the files can be rotated
	Username    string            // an etcd user, if the cluster requires one
	Password    string
	DialTimeout time.Duration // how long to wait for the answer to a request; default DefaultDialTimeout
	Logger      *slog.Logger  // default: none
	Observer    Observer      // receives events for metrics and traces; default: none
	// Etcd is an existing client to use instead of Endpoints, TLS, TLSFiles and Username.
	// Close leaves it open. It sends each request to the next member in turn, while a
	// client made by this package stays with one that answers; see outcome.Members. Only
	// its sessions are checked for [ErrTwoClusters].
	Etcd *clientv3.Client
}

// Client takes locks. Create one per process and share it. It is safe for concurrent use.
type Client struct {
	config  Config
	etcd    *clientv3.Client
	members *outcome.Members
	space   keys.Space
	log     *slog.Logger
	clock   lease.Clock

	ctx  context.Context // ends with Close; for work that outlives a call
	stop context.CancelFunc
	work sync.WaitGroup // calls and goroutines that must end before the connection is closed

	held atomic.Int64 // claims of the handles that have not ended, in all sessions

	mu       sync.Mutex
	closed   bool
	refused  error                 // why no session may be opened, or nil
	asked    bool                  // whether Members.Follow has been started
	sessions map[*Session]struct{} // all sessions that have not ended
	current  *Session              // the default session; nil if there is none
	opening  *opening              // of the next default session; nil if none is under way

	uncertain map[*journal.Write]chan struct{} // commits of updates; each channel is closed when its commit is decided
}

// New returns a client. It does not connect, unless it has to log in with a Username. If
// the cluster cannot be reached, the first request reports that within DialTimeout.
func New(cfg Config) (*Client, error) {
	space, err := keys.NewSpace(cfg.Namespace)
	if err != nil {
		return nil, err
	}
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	etcd, members := cfg.Etcd, outcome.NewMembers(rand.Int64())
	members.OnUnreachable = func(reason error) {
		cfg.Logger.Warn("cannot connect to any member, still trying", "endpoints", cfg.Endpoints, "error", reason)
	}
	if etcd == nil {
		settings, err := cfg.etcd(members)
		if err != nil {
			return nil, err
		}
		if etcd, err = clientv3.New(settings); err != nil {
			return nil, outcome.ReadError(context.Background(), "connect to "+strings.Join(cfg.Endpoints, ", "), err, cfg.Endpoints)
		}
	}
	c := &Client{config: cfg, etcd: etcd, members: members, space: space, log: cfg.Logger, clock: lease.NewClock(),
		sessions: map[*Session]struct{}{}, uncertain: map[*journal.Write]chan struct{}{}}
	c.ctx, c.stop = context.WithCancel(context.Background())
	members.RequireOneCluster(etcd, c.twoClusters)
	return c, nil
}

func (cfg Config) validate() error {
	if cfg.TTL != 0 {
		if err := checkTTL(cfg.TTL); err != nil {
			return err
		}
	}
	if cfg.DialTimeout < 0 {
		return fmt.Errorf("dial time-out %v: want more than zero, or zero for %v", cfg.DialTimeout, DefaultDialTimeout)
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
	if cfg.DialTimeout == 0 {
		cfg.DialTimeout = DefaultDialTimeout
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

// etcd returns the configuration of the connection. A member that stops answering is
// dropped after about 13 s, because gRPC's shortest keep-alive interval is 10 s. Requests
// do not wait for that: if it is safe, they are repeated at another member. Idle
// connections are not probed, because etcd's members would close them with "too many
// pings".
//
// With a Username, logins are reused; see logins. With TLSFiles, each new connection
// reads the files.
func (cfg Config) etcd(members *outcome.Members) (clientv3.Config, error) {
	settings := clientv3.Config{
		Endpoints:            cfg.Endpoints,
		TLS:                  cfg.TLS,
		Username:             cfg.Username,
		Password:             cfg.Password,
		DialTimeout:          cfg.DialTimeout,
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
		DialOptions:          members.Options(),
		Logger:               zap.NewNop(), // everything that matters is returned as an error
	}
	if cfg.Username != "" {
		settings.DialOptions = append(settings.DialOptions, newLogins(len(cfg.Endpoints)).options()...)
	}
	if cfg.TLSFiles == (TLSFiles{}) {
		return settings, nil
	}
	creds, err := cfg.TLSFiles.credentials()
	if err != nil {
		return clientv3.Config{}, err
	}
	settings.DialOptions = append(settings.DialOptions, grpc.WithTransportCredentials(creds))
	return settings, nil
}

// Etcd returns the underlying etcd client. Unless it is Config.Etcd, a watch that a member
// refuses ends all watches whose contexts have the same gRPC metadata, with that error.
func (c *Client) Etcd() *clientv3.Client { return c.etcd }

// KV returns the records behind a lock, for a service that was handed the holder's
// sequencer. It sends no request.
func (c *Client) KV(seq fencing.Sequencer) (*kv.KV, error) {
	if err := c.whyClosed(); err != nil {
		return nil, err
	}
	return kv.New(c.etcd, seq, c.kvConfig())
}

// Check returns nil if seq belongs to the current holder; otherwise a
// *fencing.StaleError, ErrNotHeld or ErrNotIssued. The answer may be out of date when it
// arrives, so use Check only to refuse work early. To protect data, use a fence.
func (c *Client) Check(ctx context.Context, seq fencing.Sequencer) error {
	return c.during(ctx, func(ctx context.Context) error { return kv.Check(ctx, c.etcd, seq, c.kvConfig()) })
}

// Peek reads a record without taking its lock. Use it for display only: the record may
// change at any time, so a write must not depend on it. See [Client.Update].
//
// Peek waits for this client's uncertain updates, but not for uncertain writes through a
// lock's KV. Read those through the same KV, or take the lock again.
func (c *Client) Peek(ctx context.Context, lock, key string) (record kv.Record, err error) {
	err = c.during(ctx, func(ctx context.Context) error {
		if err := c.awaitUncertain(ctx, lock); err != nil {
			return fmt.Errorf("peek at %q: %w", lock, err)
		}
		record, err = kv.Peek(ctx, c.etcd, lock, key, c.kvConfig())
		return err
	})
	return record, err
}

func (c *Client) kvConfig() kv.Config {
	return kv.Config{
		Namespace: c.config.Namespace,
		Timeout:   c.config.DialTimeout,
		Members:   c.members,
		Closed:    c.whyClosed,
		Refused:   c.config.Observer.Refused,
	}
}

// unavailable returns the error for a request that no member has answered.
func (c *Client) unavailable() error {
	err := fmt.Errorf("%w: no answer from %s", ErrUnavailable, strings.Join(c.etcd.Endpoints(), ", "))
	if reason := c.members.Unreachable(); reason != nil {
		return fmt.Errorf("%w (%v)", err, reason)
	}
	return err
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

// during runs a caller's request. Close cancels it and waits for it.
func (c *Client) during(ctx context.Context, request func(context.Context) error) error {
	leave, err := c.enter()
	if err != nil {
		return err
	}
	defer leave()
	ctx, cancel := until(ctx, c.ctx)
	defer cancel()
	return c.orClosed(request(ctx))
}

// orClosed returns ErrClosed in place of err if the client has been closed, since that is
// probably why the request failed.
func (c *Client) orClosed(err error) error {
	if err != nil && c.ctx.Err() != nil {
		return fmt.Errorf("client: %w (%v)", ErrClosed, err)
	}
	return err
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
	c.members.Close()
	if c.config.Etcd == nil {
		_ = c.etcd.Close() // it fails only if it is closed twice
	}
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
