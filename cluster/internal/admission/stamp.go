package admission

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/keys"
)

var errKeepsValue = status.Error(codes.InvalidArgument, "a put of a claim or a seal must have a value, since that says who has put it")

// stampUser sets the user in every claim and seal that a request may put, whatever the caller has written there: see
// [keys.Stamp]. The user is "" if the cluster has no users. A put that would keep the value of one is refused, because it
// would pass for the work of whoever wrote that value.
func stampUser(req any, user string) (err error) {
	stamp := func(put *pb.PutRequest) {
		switch {
		case put.Lease == 0 && !put.IgnoreLease:
		case !put.IgnoreValue:
			put.Value = keys.Stamp(put.Key, put.Value, user)
		case keys.Stamped(string(put.Key)):
			err = errKeepsValue
		}
	}
	switch r := req.(type) {
	case *pb.PutRequest:
		stamp(r)
	case *pb.TxnRequest:
		eachPut(r, stamp)

	// The service for elections grants a lease if the request has none. See also stampBreaks.
	case *v3electionpb.CampaignRequest:
		r.Value = keys.Stamp(slices.Concat(r.Name, []byte("/1")), r.Value, user)
	case *v3electionpb.ProclaimRequest:
		r.Value = keys.Stamp(r.GetLeader().GetKey(), r.Value, user)
	}
	return err
}
