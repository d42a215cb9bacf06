package groupcommit

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// isStep reports whether a transaction has the shape of a txnstream.Step, and would pass the validation in etcd's handler:
//
//	If    the seal is unchanged, and a compare of the claim holds
//	Then  Put the seal; Put or Delete the claim; and perhaps Get
//	Else  Get
//
// The flat form of several steps is valid too, because they touch different scopes.
func isStep(txn *pb.TxnRequest) bool {
	then := txn.Success
	if !isSealed(txn) || len(txn.Compare) != 2 || len(then) < 2 || len(then) > 3 || len(txn.Failure) != 1 {
		return false
	}

	seal, claim := txn.Compare[0].Key, txn.Compare[1].Key
	if len(claim) == 0 || bytes.Equal(seal, claim) {
		return false
	}
	writes := isPut(then[0], seal) && (isPut(then[1], claim) || isDelete(then[1], claim))
	reads := (len(then) == 2 || isGet(then[2])) && isGet(txn.Failure[0])
	return writes && reads
}

func isPut(op *pb.RequestOp, key []byte) bool {
	put := op.GetRequestPut()
	return put != nil && bytes.Equal(put.Key, key) && !put.IgnoreValue && !put.IgnoreLease
}

func isDelete(op *pb.RequestOp, key []byte) bool {
	deletion := op.GetRequestDeleteRange()
	return deletion != nil && bytes.Equal(deletion.Key, key) && len(deletion.RangeEnd) == 0
}

// isGet accepts only a read of the current revision, because any other can fail when it is applied.
func isGet(op *pb.RequestOp) bool {
	get := op.GetRequestRange()
	_, knownOrder := pb.RangeRequest_SortOrder_name[int32(get.GetSortOrder())]
	_, knownTarget := pb.RangeRequest_SortTarget_name[int32(get.GetSortTarget())]
	return len(get.GetKey()) > 0 && get.Revision == 0 && knownOrder && knownTarget
}
