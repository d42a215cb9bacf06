package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/journal"
)

// Request is an etcd transaction on the keys of some locks.
type Request struct {
	Op         string // describes it in errors, as in `get "balance" of accounts/42#7`
	Locks      []string
	If         []clientv3.Cmp
	Then, Else []clientv3.Op

	// Groupable means that the request compares only its claim, and that the last operation of Then is the
	// put of the fence. Such requests under the same claim can share that put and a single transaction.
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

func (r Request) txn() conn.Txn { return conn.Txn{If: r.If, Then: r.Then, Else: r.Else} }

func responseOf(resp *clientv3.TxnResponse, err error) (Response, error) {
	if err != nil {
		return Response{}, err
	}
	return Response{Succeeded: resp.Succeeded, Revision: resp.Header.Revision, Results: resp.Responses}, nil
}

// sendRead sends a transaction that changes nothing. It first waits for the client's earlier writes on
// the locks that may still be applied, although their callers have moved on.
func sendRead(ctx context.Context, c *core.Core, req Request) (Response, error) {
	return responseOf(core.WhileOpen(ctx, c, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		ctx, cancel := c.Conn.WithTimeout(ctx)
		defer cancel()
		if err := c.Pending.Wait(ctx, req.Locks...); err != nil {
			return nil, fmt.Errorf("%w; an earlier write is still under way", c.Conn.ReadError(ctx, req.Op, err))
		}
		return c.Conn.Read(ctx, req.Op, req.txn())
	}))
}

// sendWrite sends a transaction without a session, perhaps more than once. Its error matches
// fencing.ErrUncertain unless none of the duplicates was applied, or ever will be.
func sendWrite(ctx context.Context, c *core.Core, req Request) (Response, error) {
	return responseOf(core.WhileOpen(ctx, c, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.Conn.Write(ctx, req.Op, req.txn())
	}))
}

// Session is what the store needs of a client's session: the journal that commits its writes, and its lifetime.
type Session struct {
	Core    *core.Core
	Journal *journal.Journal

	Enter    func() error // keeps the session from closing until Leave; fails if it has ended
	Leave    func()
	Ended    func() error // returns the error of its locks, once it has ended
	EndLease func()       // revokes the lease of a session that has ended, or waits until it expires
}

// Commit applies a transaction at most once. Its error matches fencing.ErrUncertain unless the transaction
// was not applied and never will be. If the session ended first, the error matches [journal.ErrOver].
//
// If release is not nil, Commit calls it as soon as the write is in the journal, so that the deletions
// which release submits go into the same transaction.
func (s *Session) Commit(ctx context.Context, req Request, release func()) (Response, error) {
	over := func() error { return fmt.Errorf("%s: %w: %w", req.Op, s.Ended(), journal.ErrOver) }
	if s.Enter() != nil {
		return Response{}, over()
	}
	defer s.Leave()

	w := &journal.Write{Locks: req.Locks, If: req.If, Then: req.Then, Else: req.Else, Optimistic: !req.Groupable}
	if last := len(req.Then) - 1; req.Groupable {
		w.Then, w.Common = req.Then[:last], &req.Then[last]
	}
	if release == nil {
		s.Journal.Submit(w, journal.Now)
	} else {
		s.Journal.Submit(w, journal.WithNext)
		release()
	}

	switch err := s.Journal.Wait(ctx, w); {
	case err == nil:
		return Response{Succeeded: w.Applied, Revision: w.Revision, Results: w.Responses}, nil
	case errors.Is(err, journal.ErrOver):
		return Response{}, over()
	case errors.Is(err, journal.ErrUnanswered), errors.Is(err, journal.ErrUnknown):
		s.trackUncertain(w)
		fallthrough
	default:
		return Response{}, s.Journal.Explain(ctx, req.Op, err)
	}
}

// trackUncertain keeps a write pending for as long as it can still be applied.
func (s *Session) trackUncertain(w *journal.Write) {
	c := s.Core
	decided := c.Pending.Add(w.Locks...)
	c.Background(func() {
		select {
		case <-w.Done():
			if errors.Is(w.Err, journal.ErrUnknown) { // the session has ended, but its lease may not have
				s.EndLease()
			}
		case <-c.Context().Done():
		}
		if c.Context().Err() == nil { // Close leaves the write undecided, and cancels the reads that wait for it
			decided()
		}
	})
}
