package admission

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/pkg/v3/traceutil"
	"go.etcd.io/etcd/server/v3/etcdserver/txn"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// MaxRead is how many bytes of keys and values one request may make a member read. It applies to root too, with the
// exception described at exemptForRoot. etcd has no such limit: it builds each answer in memory, and a transaction may ask
// for the same value thousands of times.
const MaxRead = 64 << 20

const (
	// keyOverhead is the fixed cost in bytes of each key-value pair in a response.
	keyOverhead = 128

	// fewRanges is the most ranges that a request may have to qualify for the cheap checks in checkCost.
	fewRanges = 8

	// maxOverlap is how many times a request may read the same key. Another client may store a large value under that
	// key after the request has been measured, and this limit bounds what the request costs then. It leaves room for
	// the 128 compares and 128 operations that etcd allows in a transaction without nesting.
	maxOverlap = 256

	// maxRangeOverlap is how many ranges of a request may contain the same key. Each range walks the
	// index, which also holds deleted keys, so the cost of that walk cannot be measured in advance.
	maxRangeOverlap = 16

	// maxDeleted is how many keys may be deleted by the ranges of one request, or by the end of one lease. It applies
	// to root, too. A deletion blocks all writes and many renewals on every member, for about 10 µs per key.
	maxDeleted = 30_000

	// To measure a range, pageSize values are read at a time, or keyPageSize keys without their values.
	pageSize    = 16
	keyPageSize = 1024
)

// scan is a range of keys that a request visits.
type scan struct {
	key, end []byte // as in etcd's API, where an empty end means a single key; they belong to the request
	revision int64  // 0 means the current revision
	values   int64  // number of values read, or allValues
	keysOnly bool   // etcd answers from its index, without reading the values
}

const allValues = -1

// accessesOf returns what a request may read and put. It counts both branches of a transaction.
func accessesOf(req any) (a accesses) {
	if request := asTxn(req); request != nil {
		a.scans = make([]scan, 0, len(request.Compare)+2)
		a.add(request)
	}
	return a
}

// checkCost refuses a request that would read more than its limit, or delete too many keys. It measures the data that
// this member has now, and adds the request's own puts, which the request may read back.
//
// Measuring means reading the values, so it first tries two cheaper ways to show that the request is small enough.
func (c *controller) checkCost(ctx context.Context, req any, a accesses, root bool) error {
	if c.deletesTooMany(ctx, a.deletes) {
		return rpctypes.ErrGRPCRequestTooLarge
	}

	ranges := make([]scan, 0, fewRanges)
	for _, s := range a.scans {
		if !s.single() {
			ranges = append(ranges, s)
		}
	}

	// No value is larger than a request, so a few single keys fit without a look at the store.
	worstCase := len(a.scans) * int(c.Server().Cfg.MaxRequestBytes) // assuming that every scan is a single key
	if worstCase <= MaxRead && len(ranges) <= fewRanges {
		if request, ok := req.(*pb.TxnRequest); ok && root {
			exempt := func(s scan) bool { return exemptForRoot(request, s) }
			ranges = slices.DeleteFunc(ranges, exempt)
			if len(ranges) > 0 {
				a.scans = slices.DeleteFunc(slices.Clone(a.scans), exempt)
			}
		}
		if len(ranges) == 0 {
			return nil
		}
	}

	limit := readLimit(ctx)
	if c.visitsFewKeys(ctx, a, limit) {
		return nil
	}

	repeats := overlap(a.scans)
	if repeats > maxOverlap || overlap(ranges) > maxRangeOverlap {
		return rpctypes.ErrGRPCRequestTooLarge
	}

	left := limit - repeats*a.putBytes
	var measured scan // the last range; a reader's request visits its queue several times in a row
	var measuredBytes int
	for _, s := range a.scans {
		switch {
		case s.values == 0:
		case s.single():
			left -= c.bytesStored(ctx, s, left)
		default:
			if !s.equal(measured) {
				measured, measuredBytes = s, c.bytesStored(ctx, s, left)
			}
			left -= measuredBytes
		}
		if left < 0 {
			return rpctypes.ErrGRPCRequestTooLarge
		}
	}
	return nil
}

// exemptForRoot reports whether a scan in one of root's transactions is left unmeasured. That is true of the scans with
// which locks are taken, passed on and purged: those of one queue or one seal, if they read no values or belong to a write.
// In a cluster without users, every lock would otherwise pay for the check. Also, root must be able to purge a queue that
// a user has filled.
func exemptForRoot(request *pb.TxnRequest, s scan) bool {
	return keys.IsQueueOrSeal(s.key, s.end) && (s.keysOnly || s.values == 0 || writes(request))
}

// readLimit returns how many bytes a request may read: MaxRead, unless the client has asked for less.
func readLimit(ctx context.Context) int {
	for _, text := range metadata.ValueFromIncomingContext(ctx, keys.ReadLimit) {
		if limit, err := strconv.Atoi(text); err == nil && limit > 0 {
			return min(limit, MaxRead)
		}
	}
	return MaxRead
}

// visitsFewKeys reports whether a request fits in limit even if all the values that it visits have the largest size.
// That is true of most locks and unlocks, and the check reads only the index.
func (c *controller) visitsFewKeys(ctx context.Context, a accesses, limit int) bool {
	if len(a.scans) > fewRanges {
		return false
	}

	largest := keyOverhead + int(c.Server().Cfg.MaxRequestBytes)
	left := (limit - len(a.scans)*a.putBytes) / largest
	for _, s := range a.scans {
		switch {
		case left <= 0:
			return false
		case s.single():
			left--
		default:
			s.keysOnly = true
			left -= len(c.read(ctx, s, int64(left)))
		}
	}
	return left > 0
}

// deletesTooMany reports whether the ranges have more than maxDeleted keys.
func (c *controller) deletesTooMany(ctx context.Context, deletes []scan) bool {
	if len(deletes) > maxRangeOverlap && overlap(deletes) > maxRangeOverlap { // even counting would take too long
		return true
	}

	left := maxDeleted
	for _, s := range deletes {
		left -= len(c.read(ctx, s, int64(left+1)))
		if left < 0 {
			return true
		}
	}
	return false
}

// bytesStored returns the size of the values that a scan reads. It stops counting once the size exceeds limit.
func (c *controller) bytesStored(ctx context.Context, s scan, limit int) (size int) {
	for count := int64(0); size <= limit; {
		want := int64(pageSize)
		if s.keysOnly {
			want = keyPageSize
		}
		if s.values != allValues {
			want = min(want, s.values-count)
		}

		page := c.read(ctx, s, want)
		for _, kv := range page {
			size += keyOverhead + len(kv.Key) + len(kv.Value)
			count++
			if count == s.values {
				return size
			}
		}

		if int64(len(page)) < want {
			break
		}
		s.key = keyAfter(page[len(page)-1].Key)
	}
	return size
}

// read reads from this member's store. It returns nil if the revision has been compacted or the
// request was canceled; etcd reports those errors itself.
func (c *controller) read(ctx context.Context, s scan, limit int64) []*mvccpb.KeyValue {
	end := s.end
	switch {
	case s.single():
		end = nil
	case s.unbounded():
		end = []byte{}
	}

	view := c.Server().KV().Read(mvcc.SharedBufReadTxMode, traceutil.Get(ctx))
	defer view.End()
	revision := min(s.revision, view.Rev()) // a future revision may exist by the time the request is applied
	result, err := view.Range(ctx, s.key, end, mvcc.RangeOptions{Rev: revision, Limit: limit, FastKeysOnly: s.keysOnly})
	if err != nil {
		return nil
	}
	return result.KVs
}

// accesses lists what a transaction may read and put.
type accesses struct {
	scans    []scan
	deletes  []scan // ranges that the transaction deletes
	putBytes int
	leased   []*pb.PutRequest // the puts under a lease
}

func (a *accesses) add(request *pb.TxnRequest) {
	for _, compare := range request.Compare {
		a.scans = append(a.scans, scan{key: compare.Key, end: compare.RangeEnd, values: allValues})
	}

	a.addBranch(request.Success)
	a.addBranch(request.Failure)
}

func (a *accesses) addBranch(ops []*pb.RequestOp) {
	for _, op := range ops {
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			r := op.RequestRange
			keysOnly := r.KeysOnly && r.SortTarget != pb.RangeRequest_VALUE
			a.scans = append(a.scans, scan{key: r.Key, end: r.RangeEnd, revision: r.Revision, values: valuesRead(r), keysOnly: keysOnly})
		case *pb.RequestOp_RequestDeleteRange:
			r := op.RequestDeleteRange
			s := scan{key: r.Key, end: r.RangeEnd}
			if !s.single() {
				a.deletes = append(a.deletes, scan{key: r.Key, end: r.RangeEnd, keysOnly: true})
			}
			if r.PrevKv {
				s.values = allValues
			}
			if r.PrevKv || !s.single() {
				a.scans = append(a.scans, s)
			}
		case *pb.RequestOp_RequestPut:
			r := op.RequestPut
			a.putBytes += keyOverhead + len(r.Key) + len(r.Value)
			if r.Lease != 0 {
				a.leased = append(a.leased, r)
			}
			if r.PrevKv || r.IgnoreValue || r.IgnoreLease {
				a.scans = append(a.scans, scan{key: r.Key, values: allValues})
			}
		case *pb.RequestOp_RequestTxn:
			a.add(op.RequestTxn)
		}
	}
}

// valuesRead returns how many values etcd reads for a range. Sorting or filtering requires reading every value.
func valuesRead(r *pb.RangeRequest) int64 {
	switch {
	case r.CountOnly:
		return 0
	case r.Limit <= 0, !txn.IsDefaultOrdering(r.SortTarget, r.SortOrder), txn.HasRevisionFilters(r):
		return allValues
	default:
		return r.Limit
	}
}

// overlap returns the highest number of scans that visit the same key.
func overlap(scans []scan) (most int) {
	type edge struct {
		key   []byte
		delta int // +1 where a scan begins, -1 where it ends
	}

	var edges []edge
	for _, s := range scans {
		switch {
		case s.single():
			edges = append(edges, edge{s.key, +1}, edge{keyAfter(s.key), -1})
		case s.unbounded():
			edges = append(edges, edge{s.key, +1})
		case bytes.Compare(s.key, s.end) < 0:
			edges = append(edges, edge{s.key, +1}, edge{s.end, -1})
		}
	}
	slices.SortFunc(edges, func(a, b edge) int { return cmp.Or(bytes.Compare(a.key, b.key), a.delta-b.delta) })

	open := 0
	for _, e := range edges {
		open += e.delta
		most = max(most, open)
	}
	return most
}

// noEnd is the range end that means "no upper bound" in etcd's API.
const noEnd = "\x00"

// keyAfter returns the next key in etcd's order. It does not modify key.
func keyAfter(key []byte) []byte { return append(slices.Clip(key), 0) }

func (s scan) equal(other scan) bool {
	return bytes.Equal(s.key, other.key) && bytes.Equal(s.end, other.end) &&
		s.revision == other.revision && s.values == other.values && s.keysOnly == other.keysOnly
}

func (s scan) single() bool    { return len(s.end) == 0 }
func (s scan) unbounded() bool { return string(s.end) == noEnd }
