package txnstream

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// ShortTxn is the short form of a session's two most common transactions: one puts an exclusive claim, and the other
// deletes a claim. Their shapes never vary, so only the keys and values are sent, and the member rebuilds the etcd
// transaction with [ShortTxn.Txn]. A client can therefore send the short form on the stream, and the full form as its
// duplicate in a unary call.
//
// The seal is a key that a session compares and rewrites in every transaction, so that each is applied at most once;
// see package sessiontxn.
type ShortTxn struct {
	Lease        int64  // the session's lease
	Seal         string // the key of the session's seal
	SealRevision int64  // the mod revision that the seal must have
	SealValue    string // the seal's new value

	Claim string // the key of the claim
	Token int64  // the token of the claim to delete, or 0 to put the claim
	Value string // the value of the claim to put
}

// Txn returns the transaction that s stands for. Clients and members both expand the short form with Txn or
// [ShortTxn.Body], so they cannot disagree about what it means.
//
//	If    ModRevision(seal) = SealRevision, and the condition that Body returns
//	Then  Put seal = SealValue, and the operations that Body returns
//	Else  Get seal and seal/*
func (s *ShortTxn) Txn() *pb.TxnRequest {
	seal := []byte(s.Seal)
	unchanged := &pb.Compare{Key: seal, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: s.SealRevision}}
	condition, then := s.Body()
	return &pb.TxnRequest{
		Compare: []*pb.Compare{unchanged, condition},
		Success: append([]*pb.RequestOp{put(seal, s.SealValue, s.Lease)}, then...),
		Failure: []*pb.RequestOp{get(withPrefix(seal))},
	}
}

// Body returns s without its seal, for use in a transaction that also has other writes.
//
//	to put a claim      If CreateRevision(claim) = 0      Then Put claim; Get the keys of the queue's last two claims
//	to delete a claim   If CreateRevision(claim) = Token  Then Delete claim
//
// queue.Queue's Enqueue and PositionOp build the same operations for claims of any mode. A test checks that both agree
// for exclusive claims.
func (s *ShortTxn) Body() (condition *pb.Compare, then []*pb.RequestOp) {
	claim := []byte(s.Claim)
	condition = &pb.Compare{Key: claim, Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: s.Token}}
	if s.Token != 0 {
		deletion := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: claim}}
		return condition, []*pb.RequestOp{{Request: deletion}}
	}

	lastTwo := withPrefix(claim[:bytes.LastIndexByte(claim, '/')+1])
	lastTwo.SortTarget = pb.RangeRequest_CREATE
	lastTwo.SortOrder = pb.RangeRequest_DESCEND
	lastTwo.Limit = 2
	lastTwo.KeysOnly = true
	return condition, []*pb.RequestOp{put(claim, s.Value, s.Lease), get(lastTwo)}
}

// uncontended reports whether a short transaction was applied and, if it put a claim, whether that claim is alone in
// its queue. The client then needs nothing from the response but its revision.
func (s *ShortTxn) uncontended(resp *pb.TxnResponse) bool {
	if !resp.Succeeded || s.Token != 0 {
		return resp.Succeeded
	}
	queue := resp.Responses[len(resp.Responses)-1].GetResponseRange()
	return queue.Count == 1
}

func put(key []byte, value string, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: []byte(value), Lease: lease}}}
}

func get(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

// withPrefix returns a request for the keys that begin with prefix. Our prefixes end with a slash or a hex digit.
// Any other prefix yields an arbitrary range, which is checked like any other range that a caller asks for.
func withPrefix(prefix []byte) *pb.RangeRequest {
	r := &pb.RangeRequest{Key: prefix, RangeEnd: bytes.Clone(prefix)}
	if last := len(prefix) - 1; last >= 0 {
		r.RangeEnd[last]++
	}
	return r
}

// appendTo appends the fields of a short transaction, in their order.
func (s *ShortTxn) appendTo(data []byte) []byte {
	data = protowire.AppendVarint(data, uint64(s.Lease))
	data = protowire.AppendString(data, s.Seal)
	data = protowire.AppendVarint(data, uint64(s.SealRevision))
	data = protowire.AppendString(data, s.SealValue)
	data = protowire.AppendString(data, s.Claim)
	data = protowire.AppendVarint(data, uint64(s.Token))
	return protowire.AppendString(data, s.Value)
}

func readShortTxn(r *reader) *ShortTxn {
	return &ShortTxn{
		Lease:        int64(r.number()),
		Seal:         r.text(),
		SealRevision: int64(r.number()),
		SealValue:    r.text(),
		Claim:        r.text(),
		Token:        int64(r.number()),
		Value:        r.text(),
	}
}
