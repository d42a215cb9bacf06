package admission

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// validate refuses requests that etcd's own validation lets through, although it cannot
// apply them.
func validate(req any) error {
	switch r := req.(type) {
	case *pb.TxnRequest:
		_, err := checkOverlap(r, nil)
		return err
	case *pb.AlarmRequest:
		_, knownAction := pb.AlarmRequest_AlarmAction_name[int32(r.Action)]
		_, knownAlarm := pb.AlarmType_name[int32(r.Alarm)]
		if !knownAction || !knownAlarm {
			return status.Error(codes.InvalidArgument, "unknown alarm or action")
		}
	}
	return nil
}

// checkOverlap enforces etcd's rule that a transaction does not put a key which it has
// deleted. It is given the deletions that may precede txn, and returns those that txn may add.
func checkOverlap(txn *pb.TxnRequest, earlier []keyRange) (added []keyRange, _ error) {
	for _, branch := range [][]*pb.RequestOp{txn.Success, txn.Failure} {
		deleted := earlier // only one of the branches runs
		for _, op := range branch {
			switch r := op.Request.(type) {
			case *pb.RequestOp_RequestDeleteRange:
				deleted = append(deleted, keyRange{r.RequestDeleteRange.Key, r.RequestDeleteRange.RangeEnd})
			case *pb.RequestOp_RequestPut:
				if slices.ContainsFunc(deleted, func(d keyRange) bool { return d.contains(r.RequestPut.Key) }) {
					return nil, rpctypes.ErrGRPCDuplicateKey
				}
			case *pb.RequestOp_RequestTxn:
				nested, err := checkOverlap(r.RequestTxn, deleted)
				if err != nil {
					return nil, err
				}
				deleted = append(deleted, nested...)
			}
		}
		added = append(added, deleted[len(earlier):]...)
	}
	return added, nil
}

// keyRange is a set of keys as etcd's API writes it: without an end it is one key, and if the
// end is a zero byte, it is all keys from key on.
type keyRange struct{ key, end []byte }

func (r keyRange) single() bool    { return len(r.end) == 0 }
func (r keyRange) unbounded() bool { return len(r.end) == 1 && r.end[0] == 0 }

func (r keyRange) contains(key []byte) bool {
	if r.single() {
		return bytes.Equal(key, r.key)
	}
	return bytes.Compare(key, r.key) >= 0 && (r.unbounded() || bytes.Compare(key, r.end) < 0)
}
