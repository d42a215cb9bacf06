package admission

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

var errKeepsValue = status.Error(codes.InvalidArgument, "a put of a claim or a seal must have a value, because the value records its author")

var errAuditKey = status.Error(codes.InvalidArgument, "the key "+keys.AuditKey+" is reserved for the audit trail")

var errAgesKey = status.Error(codes.InvalidArgument, "the key "+keys.AgesKey+" is reserved for the members")

// stampUser writes the authenticated user's name into every claim and seal that a request may put, in place of any name
// that the client has sent; see [keys.Stamp]. The user is "" if the cluster has no users. Puts without a lease are left
// alone.
//
// It refuses a put that keeps the old value of a claim or seal (IgnoreValue), because that put would be attributed to
// whoever wrote the value. It also refuses any put of [keys.AuditKey] or [keys.AgesKey].
func stampUser(req any, user string) (err error) {
	eachValue(req, func(put *pb.PutRequest) {
		switch {
		case string(put.Key) == keys.AuditKey:
			err = errAuditKey
		case string(put.Key) == keys.AgesKey:
			err = errAgesKey
		case put.Lease == 0 && !put.IgnoreLease:
		case !put.IgnoreValue:
			put.Value = keys.Stamp(put.Key, put.Value, user)
		case keys.Stamped(string(put.Key)):
			err = errKeepsValue
		}
	})
	return err
}

// eachValue calls f for each put that a request may make. f may change its value.
func eachValue(req any, f func(*pb.PutRequest)) {
	// etcd's election service puts the caller's value under a lease, and that put passes no interceptor. The key ends
	// in the lease's ID, which the caller can choose so that the key looks like one of ours. So f sees these requests
	// as puts too.
	elect := func(key []byte, value *[]byte) {
		put := &pb.PutRequest{Key: key, Value: *value, Lease: 1}
		f(put)
		*value = put.Value
	}

	switch r := req.(type) {
	case *pb.PutRequest:
		f(r)
	case *pb.TxnRequest:
		eachPut(r, f)
	case *v3electionpb.CampaignRequest:
		elect(slices.Concat(r.Name, []byte("/1")), &r.Value)
	case *v3electionpb.ProclaimRequest:
		elect(r.GetLeader().GetKey(), &r.Value)
	}
}
