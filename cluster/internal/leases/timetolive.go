package leases

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/lease/leasehttp"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/internal/wait"
)

// Unary is an interceptor with which a follower forwards LeaseTimeToLive to the leader, in etcd's place. The HTTP API
// sends that request with each renewal. etcd would need the name server for it, and repeat a failed attempt without any
// pause, so a fleet's renewals would use up the follower's processors.
func (r *Renewals) Unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	query, ok := req.(*pb.LeaseTimeToLiveRequest)
	if !ok {
		return next(ctx, req)
	}

	server := r.node.Server
	forwarding, cancel := context.WithTimeout(ctx, server.Cfg.ReqTimeout())
	defer cancel()
	var backoff wait.Backoff

	for r.node.HasLeader() && !r.node.IsLeader() {
		if err := r.checkQuery(ctx, query); err != nil {
			return nil, err
		}
		if response := r.forwardQuery(forwarding, query); response != nil {
			return response, nil
		}
		if !backoff.Sleep(forwarding) {
			return nil, rpctypes.ErrGRPCTimeout
		}
	}
	return next(ctx, req)
}

// checkQuery applies etcd's rule that any user may ask for a lease's time, but only one who may read them for its keys.
func (r *Renewals) checkQuery(ctx context.Context, query *pb.LeaseTimeToLiveRequest) error {
	return r.checkKeys(ctx, lease.LeaseID(query.ID), func(user *auth.AuthInfo, key []byte) error {
		if !query.Keys {
			return nil
		}
		return r.node.Server.AuthStore().IsRangePermitted(user, key, nil)
	})
}

// forwardQuery returns the leader's answer, in the form that etcd gives it, or nil if there is none.
func (r *Renewals) forwardQuery(ctx context.Context, query *pb.LeaseTimeToLiveRequest) *pb.LeaseTimeToLiveResponse {
	server := r.node.Server
	for _, url := range r.node.PeerURLs(server.Leader()) {
		url += leasehttp.LeaseInternalPrefix
		answer, err := leasehttp.TimeToLiveHTTP(ctx, lease.LeaseID(query.ID), query.Keys, url, r.node.PeerTransport())
		switch {
		case err == nil:
			answer.LeaseTimeToLiveResponse.Header = r.header()
			return answer.LeaseTimeToLiveResponse
		case errors.Is(err, lease.ErrLeaseNotFound):
			return &pb.LeaseTimeToLiveResponse{Header: r.header(), ID: query.ID, TTL: -1}
		}
	}
	return nil
}
