package admission

import (
	"bytes"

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

// checkOverlap refuses a transaction that puts a key which it has deleted. etcd has the same rule, but misses
// ranges without an end. deleted is the start of the open-ended range that may have been deleted before txn
// runs, or nil if there is none. after is the start of that range once txn has run.
func checkOverlap(txn *pb.TxnRequest, deleted []byte) (after []byte, err error) {
	for _, branch := range [][]*pb.RequestOp{txn.Success, txn.Failure} {
		from := deleted // only one of the branches runs
		for _, op := range branch {
			switch r := op.Request.(type) {
			case *pb.RequestOp_RequestDeleteRange:
				if string(r.RequestDeleteRange.RangeEnd) == noEnd {
					from = lowest(from, r.RequestDeleteRange.Key)
				}
			case *pb.RequestOp_RequestPut:
				if from != nil && bytes.Compare(r.RequestPut.Key, from) >= 0 {
					return nil, rpctypes.ErrGRPCDuplicateKey
				}
			case *pb.RequestOp_RequestTxn:
				if from, err = checkOverlap(r.RequestTxn, from); err != nil {
					return nil, err
				}
			}
		}
		after = lowest(after, from)
	}
	return after, nil
}

// lowest returns the lower of two keys, ignoring a key that is nil.
func lowest(a, b []byte) []byte {
	if a == nil || (b != nil && bytes.Compare(b, a) < 0) {
		return b
	}
	return a
}
