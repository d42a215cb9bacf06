// Package admin performs an operator's tasks on a running cluster, through etcd's client API. It
// does not link etcd's server.
//
//   - Members: [Client.Members], [Client.AddLearner], [Client.Promote], [Client.Remove].
//   - Their state: [Client.Status], which combines [Client.Survey] by member and [Client.Probe] by endpoint.
//   - Space: [Client.Usage], [Client.Purge], [Client.ClearAlarms].
//   - Users and their rights: [Client.Grant], [Client.Revoke], [Client.EnableAuth], and others.
//
// # Errors
//
// If a read gets no response, the error matches [fencing.ErrUnavailable]. If a write gets no response,
// it matches [fencing.ErrUncertain]. Any other error is a refusal: it wraps etcd's own error, and says
// what to do. An operation that takes several requests is safe to retry after any error.
package admin

import (
	"cmp"
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Config configures a [Client].
type Config struct {
	Etcd    *clientv3.Client // required; the caller closes it
	Timeout time.Duration    // per request; default 10 s

	// OnWait, if set, is called when a membership change has to wait, once for each reason. The reason
	// completes the phrase "waiting for".
	OnWait func(reason string)

	// Cleartext, if set, says why the connection is unfit for passwords. Calls that would send one return it instead.
	Cleartext error
}

// Client administers one cluster. Its methods may be called from several goroutines.
type Client struct {
	etcd    *clientv3.Client
	timeout time.Duration
	onWait  func(reason string)

	cleartext error
}

// New returns a Client. It makes no request.
func New(cfg Config) *Client {
	c := &Client{etcd: cfg.Etcd, timeout: cmp.Or(cfg.Timeout, 10*time.Second), onWait: cfg.OnWait, cleartext: cfg.Cleartext}
	if c.onWait == nil {
		c.onWait = func(string) {}
	}
	return c
}

// read sends a read-only request. op describes it, as in "list users".
func read[T any](ctx context.Context, c *Client, op string, request func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	resp, err := request(ctx)
	return resp, c.explain(op, err, readOnly)
}

// write sends a mutating request once, and discards the response.
func (c *Client) write(ctx context.Context, op string, request func(context.Context) (any, error)) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	_, err := request(ctx)
	return c.explain(op, err, mayWrite)
}
