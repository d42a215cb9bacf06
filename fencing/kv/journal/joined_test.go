package journal_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv/journal"
)

// behind returns a write of a key behind a lock's fence. Writes behind the same lock
// are batched.
func behind(lock, key string) *journal.Write {
	fence := clientv3.OpPut("fence/"+lock, "7")
	return &journal.Write{Locks: []string{lock}, Common: &fence, Then: []clientv3.Op{clientv3.OpPut(key, "x")}}
}

// together hands over writes that share one transaction, after a first one that makes
// them wait. meddle receives the transactions after the first one.
func (s *session) together(meddle func(request) error, hand func()) {
	s.t.Helper()
	held, release := make(chan *pb.TxnRequest, 100), make(chan struct{})
	s.meddleWith(func(r request) error {
		held <- r.txn
		<-release
		return r.send()
	})
	first := put("before " + s.t.Name())
	s.Hand(first)
	before := <-held
	hand()
	var n atomic.Int64
	s.meddleWith(func(r request) error {
		if meddle == nil || proto.Equal(r.txn, before) { // a slow machine sends it again
			return r.send()
		}
		r.n = int(n.Add(1))
		return meddle(r)
	})
	close(release)
	await(s.t, first)
}

// A read waits for writes whose callers have given up, even if another caller still waits
// for a write in the same transaction.
func TestSettleWaitsForEveryWriteOfATransaction(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	sent, release := make(chan struct{}, 10), make(chan struct{})
	meddle := func(r request) error {
		sent <- struct{}{}
		select {
		case <-release:
			return r.send()
		case <-r.ctx.Done():
			return r.lose()
		}
	}
	awaited, givenUp := behind("a", "a/1"), behind("a", "a/2")
	s.together(meddle, func() {
		s.Hand(awaited)
		s.Submit(givenUp, true)
	})
	<-sent
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := s.Settle(ctx, "a"); err == nil {
		t.Error("a read need not wait, although a write is under way that was given up")
	}
	close(release)
	s.want(awaited, true, nil)
	s.want(givenUp, true, nil)
}

// The session ends when a transaction has been applied but its answer was lost. The
// caller of one of its writes has given up. The caller of the other one learns that it
// was applied.
func TestLandedWithOneThatWasGivenUp(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	givenUp, awaited := behind("a", "a/1"), behind("a", "a/2")
	s.together(func(r request) error {
		defer s.end()
		return r.unanswered()
	}, func() {
		s.Submit(givenUp, true)
		s.Hand(awaited)
	})
	s.want(awaited, true, nil)
}

// A member refuses a batch of two writes. A late copy of them is applied after all,
// because the user was granted the permission in the meantime. Each write is applied once.
func TestRefusedTogetherAndLandedLate(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	one, other := behind("a", "a/1"), behind("a", "a/2")
	s.together(func(r request) error {
		if r.n == 1 {
			return status.Convert(rpctypes.ErrGRPCPermissionDenied).Err()
		}
		return r.send()
	}, func() {
		s.Hand(one)
		s.Hand(other)
	})
	s.want(one, true, nil)
	s.want(other, true, nil)

	one, other = behind("b", "b/1"), behind("b", "b/2")
	s.together(func(r request) error {
		if r.n == 1 {
			s.land(r.txn)
			return status.Convert(rpctypes.ErrGRPCPermissionDenied).Err()
		}
		return r.send()
	}, func() {
		s.Hand(one)
		s.Hand(other)
	})
	s.want(one, true, nil)
	s.want(other, true, nil)
}

// Two writes were refused together, and the session ends before either has been sent
// again. A copy of the first transaction can still be applied, so the outcome of both is
// unknown.
func TestRefusedTogetherAndNotRepeated(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	var copied *pb.TxnRequest
	one, other := put("one"), put("other")
	s.together(func(r request) error {
		if r.n > 1 { // the first of the two, on its own
			s.end()
			return r.lose()
		}
		copied = r.txn
		return status.Convert(rpctypes.ErrGRPCPermissionDenied).Err()
	}, func() {
		s.Hand(one)
		s.Hand(other)
	})
	await(t, one)
	await(t, other)
	landed := s.land(copied)
	for _, w := range []*journal.Write{one, other} {
		if landed && !w.Applied && !errors.Is(w.Err, journal.ErrUnknown) {
			t.Errorf("%s: told %v, and it has landed", w.Locks, w.Err)
		}
	}
}

// The journal is flushed while a write lingers, and the write is withdrawn.
func TestFlushWhileTheLastWriteIsWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := journal.New(t.Context(), nil, nil, space, 0, nil)
		w := put("a")
		j.Submit(w, false)
		flushed := make(chan struct{})
		go func() {
			j.Flush()
			close(flushed)
		}()
		synctest.Wait()
		if !j.Withdraw(w) {
			t.Fatal("a write that lingers could not be withdrawn")
		}
		<-flushed
	})
}
