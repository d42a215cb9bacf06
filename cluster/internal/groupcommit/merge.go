package groupcommit

import pb "go.etcd.io/etcd/api/v3/etcdserverpb"

// Transactions that do not touch each other's keys can be merged in two ways:
//
//	nested         Then  If₁ Then₁ Else₁, If₂ Then₂ Else₂, …
//	concatenated   If    If₁, If₂, …      Then  Then₁, Then₂, …
//
// The nested form is always correct, because each transaction takes its own branch. The concatenated form is smaller
// and cheaper to apply, and has the same effect if all compares hold. If any compare fails, it does nothing, and the
// entry is sent again in the nested form. The concatenated form is tried first because a session's compares rarely
// fail, unless its request is a duplicate of one that has been applied.

// complete returns the response to each transaction, given the response to their concatenated form. If that had no
// effect, it commits the nested form.
func complete(txns []*pb.TxnRequest, resp *pb.TxnResponse,
	commit func(*pb.TxnRequest) (*pb.TxnResponse, error)) ([]*pb.TxnResponse, error) {
	if len(txns) == 1 {
		return []*pb.TxnResponse{resp}, nil
	}
	if resp.Succeeded {
		// sim:reached group commit: a concatenated entry is applied
		return splitConcatenated(txns, resp), nil
	}

	// sim:reached group commit: a concatenated entry fails, and is sent nested
	resp, err := commit(nest(txns))
	if err != nil {
		return nil, err
	}
	return splitNested(resp), nil
}

// concatenate returns the concatenated form. A single transaction stays as it is, with its Else.
func concatenate(txns []*pb.TxnRequest) *pb.TxnRequest {
	if len(txns) == 1 {
		return txns[0]
	}

	all := new(pb.TxnRequest)
	for _, txn := range txns {
		all.Compare = append(all.Compare, txn.Compare...)
		all.Success = append(all.Success, txn.Success...)
	}
	return all
}

func splitConcatenated(txns []*pb.TxnRequest, all *pb.TxnResponse) []*pb.TxnResponse {
	resps := make([]*pb.TxnResponse, len(txns))
	results := all.Responses
	for i, txn := range txns {
		n := len(txn.Success)
		resps[i] = &pb.TxnResponse{Header: all.Header, Succeeded: true, Responses: results[:n:n]}
		results = results[n:]
	}
	return resps
}

func nest(txns []*pb.TxnRequest) *pb.TxnRequest {
	all := new(pb.TxnRequest)
	for _, txn := range txns {
		all.Success = append(all.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}})
	}
	return all
}

func splitNested(all *pb.TxnResponse) []*pb.TxnResponse {
	resps := make([]*pb.TxnResponse, len(all.Responses))
	for i, result := range all.Responses {
		resps[i] = result.GetResponseTxn()
		resps[i].Header = all.Header // etcd leaves the header of a nested transaction empty
	}
	return resps
}
