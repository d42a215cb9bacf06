package leases

import (
	"context"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// RaiseShortTTLs returns an interceptor that raises the TTL of a new lease to at least 1.5 election timeouts, rounded
// up to whole seconds. That is etcd's own minimum, which gives a holder a chance to outlast an election.
//
// etcd enforces the minimum on each member separately, when the member applies the grant. A member with a longer
// election timeout would then promise the client more time than a leader with a shorter one honors. Here the TTL is
// raised once, before the grant is proposed; see [etcdinternals.KeepGrantedTTLs].
func RaiseShortTTLs(election time.Duration) grpc.UnaryServerInterceptor {
	shortest := int64(math.Ceil((election * 3 / 2).Seconds()))
	return func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		if grant, ok := req.(*pb.LeaseGrantRequest); ok {
			// sim:reached leases: a long election timeout raises a TTL; if grant.TTL < shortest && shortest > 2
			grant.TTL = max(grant.TTL, shortest)
		}
		return next(ctx, req)
	}
}
