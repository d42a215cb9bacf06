package leases

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/fencelock/fencelock/internal/wait"
)

// A follower forwards each renewal to the leader in an HTTP request, which has a connection to itself while it lasts.
// After an election, half of a fleet renews at a follower at once, and a TLS handshake for each renewal would cost
// twenty times as much as the renewals do. So a follower limits how many it forwards at a time.
//
// A forwarded renewal can get stuck, and must not keep the others out then:
//
//   - The leader holds it until its lease has been revoked or checkpointed. So neither one client nor one user gets
//     all the places, and the backlog of each waits in a line of its own.
//   - etcd waits 7 s for a leader that hangs, and sleeps for an election timeout if there is none. So all
//     renewals start over when there is a new leader.
//   - Its client does not read the answer. So the place is given up before the answer is sent.

// These limit the renewals that a follower has forwarded at the same time. Each leaves 16 places to the others.
const (
	maxForwardedByClient = 64
	maxForwardedByUser   = 80
	maxForwarded         = 96
)

// forwarder passes a follower's renewals to the leader.
type forwarder struct {
	user  func(context.Context) string // returns the name of a request's user
	lines wait.Lines
}

// forward waits for a place, and renews a lease through etcd's handler. It fails when newLeader is closed.
func (f *forwarder) forward(ctx context.Context, newLeader <-chan struct{}, handle grpc.StreamHandler,
	id int64) (*pb.LeaseKeepAliveResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-newLeader:
			cancel()
		case <-ctx.Done():
		}
	}()

	user, address := f.user(ctx), ""
	if from, ok := peer.FromContext(ctx); ok {
		address = fmt.Sprint(from.Addr)
	}
	for _, line := range []struct {
		name   string
		places int
	}{
		{"client " + address + " " + user, maxForwardedByClient}, // the users of the HTTP API share a connection
		{"user " + user, maxForwardedByUser},
		{"all", maxForwarded},
	} {
		leave, err := f.lines.Enter(ctx, line.name, line.places)
		if err != nil {
			return nil, err
		}
		defer leave()
	}
	return RenewOne(ctx, handle, id)
}
