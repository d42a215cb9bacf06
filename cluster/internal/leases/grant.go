package leases

import (
	"context"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// RaiseShortTTLs returns an interceptor that raises the TTL of a new lease to 1.5 election timeouts, in whole seconds.
// That is etcd's rule, which gives a holder a chance to outlast an election.
//
// etcd applies the rule on each member separately, so a member with a longer election timeout would promise more time
// than the others honor. Here it is applied once, before the grant is proposed; see [etcdinternals.KeepGrantedTTLs].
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
