package groupcommit

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// isClaimTxn reports whether txn is a claim transaction: one that puts or deletes a single claim, and otherwise writes
// only its session's seal or deduplication slot.
//
// Such a transaction may be proposed without etcd's handler, and so without the handler's validation. The checks in
// this file therefore accept only shapes that the handler would accept.
func isClaimTxn(txn *pb.TxnRequest) bool { return isSealedClaimTxn(txn) || isRemoteClaimTxn(txn) }

// isSealedClaimTxn is isClaimTxn for a Go client's session. It accepts the shape of a txnstream.ShortTxn:
//
//	If    the seal is unchanged, and a compare of the claim holds
//	Then  Put the seal; Put or Delete the claim; and perhaps Get
//	Else  Get
func isSealedClaimTxn(txn *pb.TxnRequest) bool {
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

// isRemoteClaimTxn is isClaimTxn for the two usual writes of a remote session:
//
//	If    the session is the caller's, and a compare of the deduplication slot holds;
//	      perhaps also a compare of the claim, and one of a semaphore's limit
//	Then  to acquire: Get; Put the claim; Put the slot
//	      to release: Delete the claim; Put the slot, which keeps its lease
func isRemoteClaimTxn(txn *pb.TxnRequest) bool {
	then := txn.Success
	if !isRemoteSessionTxn(txn) || len(then) < 2 || len(then) > 3 || len(txn.Failure) != 0 {
		return false
	}
	lacksKey := func(compare *pb.Compare) bool { return len(compare.Key) == 0 }
	if len(txn.Compare) < 2 || len(txn.Compare) > 4 || slices.ContainsFunc(txn.Compare, lacksKey) {
		return false
	}

	slot := then[len(then)-1].GetRequestPut()
	if !bytes.Equal(slot.GetKey(), txn.Compare[1].Key) || slot.IgnoreValue || (slot.IgnoreLease && slot.Lease != 0) {
		return false
	}

	write := then[len(then)-2]
	claim := keyWrittenBy(write)
	if len(claim) == 0 || bytes.Equal(slot.Key, claim) {
		return false
	}
	return (isPut(write, claim) || isDelete(write, claim)) && (len(then) == 2 || isGet(then[0]))
}

// writesKeysOnce reports whether no two claim transactions write the same key, so that they can be concatenated.
//
// Distinct scopes do not prove that. The footprint of a remote session's request leaves out the key that names the
// session's user, and a deduplication slot has one scope in such a request and another in a sealed transaction. Our
// clients never send transactions that collide in this way, but another client could. etcd panics if a put keeps the
// lease of a key that the same entry has deleted.
func writesKeysOnce(txns []*pb.TxnRequest) bool {
	keys := make([][]byte, 0, 2*len(txns))
	for _, txn := range txns {
		for _, op := range txn.Success {
			if key := keyWrittenBy(op); key != nil {
				keys = append(keys, key)
			}
		}
	}

	slices.SortFunc(keys, bytes.Compare)
	return len(slices.CompactFunc(keys, bytes.Equal)) == len(keys)
}

// keyWrittenBy returns the key of a put or a delete, and nil for other operations.
func keyWrittenBy(op *pb.RequestOp) []byte {
	if put := op.GetRequestPut(); put != nil {
		return put.Key
	}
	return op.GetRequestDeleteRange().GetKey()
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
