package leases

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/lease/leasehttp"
	"go.uber.org/zap"
	"google.golang.org/grpc/peer"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
)

// A follower forwards each renewal to the leader in an HTTP request. Until that completes, it occupies one of the 250
// streams of their connection, or without TLS a whole connection. After an election, half of all clients may renew at
// one follower at once, which would open thousands of connections, or leave no stream for the follower's polls. So a
// follower has a fixed number of slots, and a renewal must hold one while it is forwarded.
//
// A forwarded renewal can get stuck in three ways, none of which may block the other renewals:
//
//   - The leader delays its answer until an expired lease has been revoked, or a checkpoint has been written. No single
//     client or user may therefore take all the slots, and each has a separate queue.
//   - The leader hangs, or there is no leader. All renewals therefore restart when a new leader is elected.
//   - The client does not read the response. The slot is therefore released before the response is sent.

// These limit how many renewals a follower forwards concurrently. Each limit is 16 below the
// next, so no client or user can starve the rest.
const (
	maxForwardedByClient = 64
	maxForwardedByUser   = 80
	maxForwarded         = 96
)

// A follower logs why a renewal has been failing for warnAfter, which is longer than a change of leader usually takes.
// It does so at most once per warnInterval.
const (
	warnAfter    = time.Second
	warnInterval = 30 * time.Second
)

// forwarder passes a follower's renewals to the leader.
type forwarder struct {
	user  func(context.Context) string // returns the name of a request's user
	turns wait.KeyedSemaphore
}

// forward waits for a slot, and returns the result of send. Closing newLeader cancels both the wait and the send.
func (f *forwarder) forward(ctx context.Context, newLeader <-chan struct{}, send func(context.Context) (int64, error)) (int64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-newLeader:
			cancel()
		case <-ctx.Done():
		}
	}()

	user := f.user(ctx)
	address := ""
	if from, ok := peer.FromContext(ctx); ok {
		address = fmt.Sprint(from.Addr)
	}

	release, err := f.turns.AcquireAll(ctx,
		// A client is an address and a user, because all users of the HTTP API arrive on one connection.
		wait.Limit{Key: "client " + address + " " + user, Permits: maxForwardedByClient},
		wait.Limit{Key: "user " + user, Permits: maxForwardedByUser},
		wait.Limit{Key: "all", Permits: maxForwarded},
	)
	if err != nil {
		return 0, err
	}
	defer release()
	return send(ctx)
}

// askLeader sends a renewal to the leader, and repeats it until there is an answer or ctx ends. It returns the TTL in seconds.
func (r *Renewals) askLeader(ctx context.Context, id lease.LeaseID) (int64, error) {
	server := r.node.Server
	began := time.Now()
	for {
		for _, url := range r.node.PeerURLs(server.Leader()) {
			attempt, cancel := context.WithTimeout(ctx, server.Cfg.ReqTimeout()) // the connection may be dead
			ttl, err := leasehttp.RenewHTTP(attempt, id, url+leasehttp.LeasePrefix, r.node.PeerTransport())
			cancel()
			if err == nil || errors.Is(err, lease.ErrLeaseNotFound) {
				return ttl, err
			}

			if ctx.Err() == nil && time.Since(began) >= warnAfter {
				r.warnings.Do(func() {
					r.node.Log.Warn("cannot forward renewals to the leader, so holders may lose their locks; "+
						"check the name server, the peer certificates and the firewall",
						zap.String("leader", url), zap.Error(err))
				})
			}
		}

		if !wait.Sleep(ctx, node.RetryDelay) {
			return 0, ctx.Err()
		}
	}
}

// serveFollower answers a renewal forwarded by a follower. It uses etcd's handler for decoding. That handler would
// first wait until the member has applied all committed entries, which can take long under load. The wait is skipped
// here, because renewAsLeader catches up by itself when it has to.
func (r *Renewals) serveFollower(w http.ResponseWriter, request *http.Request) {
	noBacklog := make(chan struct{})
	close(noBacklog)

	lessor := forwardedLessor{renewals: r, ctx: request.Context(), arrived: time.Now()}
	leasehttp.NewHandler(lessor, func() <-chan struct{} { return noBacklog }).ServeHTTP(w, request)
}

// forwardedLessor is the lessor through which etcd's handler renews one forwarded lease.
type forwardedLessor struct {
	lease.Lessor // nil: the handler calls nothing but Renew

	renewals *Renewals
	ctx      context.Context
	arrived  time.Time
}

func (l forwardedLessor) Renew(id lease.LeaseID) (int64, error) {
	return l.renewals.renewAsLeader(l.ctx, id, l.arrived)
}
