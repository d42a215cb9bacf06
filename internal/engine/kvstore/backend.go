package kvstore

import (
	"cmp"
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Config is what all handles of a client have in common. Package client fills it in.
type Config struct {
	Backend Backend
	Space   keys.Space
	Timeout time.Duration // how long a delegated write is retried

	// Refused, if not nil, is told when the fence refuses an operation.
	Refused func(ctx context.Context, seq fencing.Sequencer, err error)
}

// Backend sends transactions to etcd. Its methods limit their own time.
type Backend interface {
	// Read sends a transaction that changes nothing. It first waits for the client's earlier writes on
	// the locks that may still be applied, although their callers have moved on.
	Read(ctx context.Context, req Request) (Response, error)

	// Write sends a transaction, perhaps more than once. Its error matches [fencing.ErrUncertain]
	// unless none of the duplicates was applied, or ever will be.
	Write(ctx context.Context, req Request) (Response, error)

	// FirstChange returns what the first transaction after a revision has put below a prefix.
	FirstChange(ctx context.Context, prefix string, after int64) ([]*mvccpb.KeyValue, error)

	// DeletedAt returns the first revision after another one at which a key was deleted.
	DeletedAt(ctx context.Context, key string, after int64) (int64, error)
}

// Session commits writes exactly once.
type Session interface {
	// Commit sends a transaction. Its error matches [fencing.ErrUncertain] unless the transaction was
	// not applied, and never will be.
	Commit(ctx context.Context, req Request) (Response, error)
}

// Request is an etcd transaction on the keys of some locks.
type Request struct {
	Op         string // describes it in errors, as in `get "balance" of accounts/42#7`
	Locks      []string
	If         []clientv3.Cmp
	Then, Else []clientv3.Op

	// Groupable says that it compares only its claim, and that the last operation of Then is the put
	// of the fence. Such requests under one claim can share that put, and one transaction.
	Groupable bool
}

// add makes another request part of this one.
func (r *Request) add(part Request) {
	r.Op = cmp.Or(r.Op, part.Op)
	r.Locks = append(r.Locks, part.Locks...)
	r.If = append(r.If, part.If...)
	r.Then = append(r.Then, part.Then...)
	r.Else = append(r.Else, part.Else...)
}

// Response is the result of a [Request].
type Response struct {
	Succeeded bool             // the compares held
	Revision  int64            // of the store at that time
	Results   []*pb.ResponseOp // of Then or Else; nil if a Session knows the outcome, but has lost the answer
}

// found returns the keys that the i-th operation has read.
func (r Response) found(i int) []*mvccpb.KeyValue { return r.Results[i].GetResponseRange().GetKvs() }

// first returns the first key that the i-th operation has read, or nil.
func (r Response) first(i int) *mvccpb.KeyValue {
	if found := r.found(i); len(found) > 0 {
		return found[0]
	}
	return nil
}
