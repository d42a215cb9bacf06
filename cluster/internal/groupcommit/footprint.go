package groupcommit

import (
	"bytes"
	"hash/fnv"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// These segments of a key mark the end of its scope; see scopeOf. Package keys has the layout.
const (
	contentsSegment = "/@/"     // follows a lock's name in the keys of its queue, of its data, and below its fence
	sealSegment     = "/@seal/" // followed by a lease: the keys that deduplicate the writes of one session
)

// userName is the last segment of the key that names the owner of a remote session, …/@seal/<lease>/user. The session's
// deduplication slots are the other keys directly under …/@seal/<lease>/.
const userName = "user"

// opOverhead is an upper bound on the bytes that an operation or a compare takes in an entry, besides its keys and its value.
const opOverhead = 96

// isSealed reports whether a transaction first compares the mod revision of a seal, …/@seal/<lease>/<n>,
// and puts that seal if its compares succeed. It is then applied at most once, however often it is sent.
func isSealed(txn *pb.TxnRequest) bool {
	if len(txn.Compare) == 0 {
		return false
	}
	first := txn.Compare[0]
	if first.Target != pb.Compare_MOD || first.Result != pb.Compare_EQUAL || len(first.RangeEnd) > 0 {
		return false
	}

	_, leaseAndNumber, _ := bytes.Cut(first.Key, []byte(sealSegment))
	if bytes.Count(leaseAndNumber, []byte("/")) != 1 {
		return false
	}
	return slices.ContainsFunc(txn.Success, func(op *pb.RequestOp) bool { return bytes.Equal(op.GetRequestPut().GetKey(), first.Key) })
}

// isRemoteSessionTxn reports whether a transaction is a write of a remote session: it first compares the key that names
// the session's owner, …/@seal/<lease>/user, and may put a key. The request's number makes such a write safe to repeat.
func isRemoteSessionTxn(txn *pb.TxnRequest) bool {
	if len(txn.Compare) == 0 || txn.Compare[0].Target != pb.Compare_VALUE {
		return false
	}
	key := txn.Compare[0].Key
	return bytes.Contains(key, []byte(sealSegment)) && bytes.HasSuffix(key, []byte("/"+userName)) && mayPut(txn)
}

func mayPut(txn *pb.TxnRequest) bool {
	puts := func(op *pb.RequestOp) bool {
		return op.GetRequestPut() != nil || (op.GetRequestTxn() != nil && mayPut(op.GetRequestTxn()))
	}
	return slices.ContainsFunc(txn.Success, puts) || slices.ContainsFunc(txn.Failure, puts)
}

// scopeOf returns the scope of a key. Two transactions conflict if they touch the same scope. The scope is the key up
// to and including its first "/@/" or "/@seal/<lease>/", or else the whole key. For example, all claims on the lock "a"
// have the scope …/lock/a/@/. If isPrefix is true, all keys that begin with the scope are in it.
//
// Comparing the keys and ranges themselves would be slower, and would miss a conflict: two claims on one lock have
// different keys, and need not read the queue, but must not get the same revision.
func scopeOf(key []byte) (scope []byte, isPrefix bool) {
	if i := bytes.Index(key, []byte(contentsSegment)); i >= 0 {
		key, isPrefix = key[:i+len(contentsSegment)], true
	}
	if _, rest, ok := bytes.Cut(key, []byte(sealSegment)); ok {
		if _, below, ok := bytes.Cut(rest, []byte("/")); ok {
			return key[:len(key)-len(below)], true
		}
	}
	return key, isPrefix
}

// endsWithin reports whether a range that begins inside a prefix scope also ends inside it.
func endsWithin(scope, end []byte) bool {
	last := len(scope) - 1 // the trailing slash; "0" is the next byte in key order
	return bytes.HasPrefix(end, scope) ||
		(len(end) == len(scope) && bytes.HasPrefix(end, scope[:last]) && end[last] == '0')
}

// footprint is what a transaction touches and how much room it needs in an entry, whichever of its branches run.
type footprint struct {
	scopes []uint64 // hashes of every scope compared, read or written; a collision only costs an extra entry
	bytes  int      // upper bound on the encoded size
	ops    int      // operations on the longest path, as etcd counts them
	wide   bool     // some range spans more than one scope

	session []byte // the prefix …/@seal/<lease>/ for a remote session's write; otherwise nil
}

// footprintOf returns the footprint of a transaction. ok is false if it has a range that is not within one scope.
func footprintOf(txn *pb.TxnRequest) (f footprint, ok bool) {
	f.scopes = make([]uint64, 0, 8)
	if isRemoteSessionTxn(txn) {
		f.session = bytes.TrimSuffix(txn.Compare[0].Key, []byte(userName))
	}
	f.ops = f.addTxn(txn)
	return f, !f.wide
}

// addTxn adds the keys of a transaction, and returns the number of operations on its longest path.
func (f *footprint) addTxn(txn *pb.TxnRequest) (ops int) {
	f.bytes += opOverhead
	for _, compare := range txn.Compare {
		f.add(compare.Key, compare.RangeEnd, compare.GetValue())
	}

	nested := 0
	for _, branch := range [][]*pb.RequestOp{txn.Success, txn.Failure} {
		for _, op := range branch {
			switch op := op.Request.(type) {
			case *pb.RequestOp_RequestRange:
				f.add(op.RequestRange.Key, op.RequestRange.RangeEnd, nil)
			case *pb.RequestOp_RequestPut:
				f.add(op.RequestPut.Key, nil, op.RequestPut.Value)
			case *pb.RequestOp_RequestDeleteRange:
				f.add(op.RequestDeleteRange.Key, op.RequestDeleteRange.RangeEnd, nil)
			case *pb.RequestOp_RequestTxn:
				nested = max(nested, f.addTxn(op.RequestTxn))
			}
		}
	}
	return max(len(txn.Compare), len(txn.Success), len(txn.Failure)) + nested
}

func (f *footprint) add(key, end, value []byte) {
	f.bytes += opOverhead + len(key) + len(end) + len(value)

	scope, isPrefix := scopeOf(key)
	switch name, inSession := f.nameInSession(key); {
	case len(end) > 0:
		f.wide = f.wide || !(isPrefix && endsWithin(scope, end))
	case inSession && name == userName: // every request of the session compares this key, but none changes it
		return
	case inSession: // a deduplication slot is its own scope, so requests in different slots can share an entry
		scope = key
	}

	hash := fnv.New64a()
	_, _ = hash.Write(scope) // never fails
	f.scopes = append(f.scopes, hash.Sum64())
}

// nameInSession returns the last segment of key, if the key belongs to the transaction's remote session: it then names
// the session's owner, or is one of its deduplication slots.
func (f *footprint) nameInSession(key []byte) (name string, ok bool) {
	rest, ok := bytes.CutPrefix(key, f.session)
	if !ok || f.session == nil || bytes.Contains(rest, []byte("/")) {
		return "", false
	}
	return string(rest), true
}
