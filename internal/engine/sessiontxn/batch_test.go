package sessiontxn_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// putBehind returns a write of a key behind a lock's fence. Writes behind the same lock
// are batched.
func putBehind(lock, key string) *sessiontxn.Write {
	then := []clientv3.Op{clientv3.OpPut(key, "x"), clientv3.OpPut("fence/"+lock, "7")}
	return sessiontxn.NewWrite(sessiontxn.Request{Locks: []string{lock}, Then: then, Mergeable: true})
}

// together makes the writes that hand submits share one transaction, by holding up an earlier write
// until hand has returned. fault applies to all transactions after that earlier write.
func (s *session) together(fault grpcfault.Fault, hand func()) {
	s.t.Helper()
	held, release := make(chan struct{}), make(chan struct{})
	s.faults.Set(1, grpcfault.Any, func(r grpcfault.Request) error {
		close(held)
		<-release
		return r.Send()
	})

	first := put("before " + s.t.Name())
	s.Hand(first)
	<-held

	hand()
	s.inject(fault)
	close(release)
	awaitWrite(s.t, first)
}

// A transaction with two writes is applied, but its answer is lost and the session ends. One
// caller has given up by then. The other caller still learns that its write was applied.
func TestLandedWithOneThatWasGivenUp(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	givenUp, awaited := putBehind("a", "a/1"), putBehind("a", "a/2")
	s.together(func(r grpcfault.Request) error {
		defer s.end()
		return grpcfault.LoseAnswer(r)
	}, func() {
		s.Submit(givenUp, sessiontxn.SendNow)
		s.Hand(awaited)
	})

	s.wantOutcome(awaited, true, nil)
}

// A member refuses a batch of two writes. A late duplicate of the batch is applied after all,
// because the user was granted the permission in the meantime. Each write is applied once.
func TestRefusedTogetherAndLandedLate(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	one, other := putBehind("a", "a/1"), putBehind("a", "a/2")
	s.together(func(r grpcfault.Request) error {
		if r.N == 1 {
			return rpctypes.ErrGRPCPermissionDenied
		}
		return r.Send()
	}, func() {
		s.Hand(one)
		s.Hand(other)
	})
	s.wantOutcome(one, true, nil)
	s.wantOutcome(other, true, nil)

	one, other = putBehind("b", "b/1"), putBehind("b", "b/2")
	s.together(func(r grpcfault.Request) error {
		if r.N == 1 {
			s.land(r.Txn)
			return rpctypes.ErrGRPCPermissionDenied
		}
		return r.Send()
	}, func() {
		s.Hand(one)
		s.Hand(other)
	})
	s.wantOutcome(one, true, nil)
	s.wantOutcome(other, true, nil)
}

// Two writes were refused together, and the session ends before either has been sent
// again. A duplicate of the first transaction can still be applied, so the outcome of both is
// unknown.
func TestRefusedTogetherAndNotRepeated(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	var copied *pb.TxnRequest
	one, other := put("one"), put("other")
	s.together(func(r grpcfault.Request) error {
		if r.N > 1 { // the first of the two, on its own
			s.end()
			return grpcfault.Hang(r)
		}
		copied = r.Txn
		return rpctypes.ErrGRPCPermissionDenied
	}, func() {
		s.Hand(one)
		s.Hand(other)
	})

	awaitWrite(t, one)
	awaitWrite(t, other)
	landed := s.land(copied)
	for _, w := range []*sessiontxn.Write{one, other} {
		if landed && !w.Applied && !errors.Is(w.Err, sessiontxn.ErrUnknown) {
			t.Errorf("%s: told %v, and it has landed", w.Locks, w.Err)
		}
	}
}

// A batch is split, and the half with the claim is refused for overload. The holder's write in the
// other half does not wait for the end of the overload.
func TestUrgentHalfPassesARefusedClaim(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	claim, urgent := put("claim"), put("urgent")
	claim.Enqueues = true
	s.together(func(r grpcfault.Request) error {
		switch hasClaim := grpcfault.Puts("claim")(r.Txn); {
		case hasClaim && grpcfault.Puts("urgent")(r.Txn):
			return rpctypes.ErrGRPCRequestTooLarge
		case hasClaim:
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		return r.Send()
	}, func() {
		s.Hand(claim)
		s.Hand(urgent)
	})

	s.wantOutcome(urgent, true, nil)
	s.wantOutcome(claim, false, conn.ErrOverloaded)
}

// A claim is put, but its answer is late, and its duplicate is refused for overload. The claim already blocks its queue, so
// its caller must not wait for the end of the overload.
func TestRefusedDuplicateDoesNotHideAClaim(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	s.conn.SetHedging(true)
	var first sync.Once
	s.inject(func(r grpcfault.Request) error {
		if !grpcfault.Puts("claim")(r.Txn) {
			return r.Send()
		}

		first.Do(func() { s.land(r.Txn) })
		if r.N == 1 {
			return grpcfault.Hang(r)
		}
		return rpctypes.ErrGRPCRequestTooManyRequests
	})

	claim := put("claim")
	claim.Enqueues = true
	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()
	require.NoError(t, s.Do(ctx, claim))
	s.wantOutcome(claim, true, nil)
}

// The committer is flushed while a write lingers, and the write is withdrawn.
func TestFlushWhileTheLastWriteIsWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		committer := sessiontxn.New(t.Context(), nil, space, 0, nil)
		w := put("a")
		committer.Submit(w, sessiontxn.Linger)
		flushed := make(chan struct{})
		go func() {
			committer.Flush()
			close(flushed)
		}()
		synctest.Wait()

		gaveUp, cancel := context.WithCancel(t.Context())
		cancel()
		if err := committer.Wait(gaveUp, w); !errors.Is(err, sessiontxn.ErrNotSent) {
			t.Fatalf("got %v, want ErrNotSent", err)
		}
		<-flushed
	})
}

// etcd evaluates the compares of a whole transaction before its first write. Two writes
// on one lock still see each other.
func TestWritesOnOneLockSeeEachOther(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	one, other := put("one"), put("other")
	one.Locks, other.Locks = []string{"lock"}, []string{"more", "lock"}
	one.If = []clientv3.Cmp{clientv3.Compare(clientv3.Version("other"), "=", 0)}
	other.If = []clientv3.Cmp{clientv3.Compare(clientv3.Version("one"), "=", 0)}

	s.together(grpcfault.Pass, func() {
		s.Hand(one)
		s.Hand(other)
	})

	s.wantOutcome(one, true, nil)
	s.wantOutcome(other, false, nil)
}

// Writes on one lock share a transaction, and thus a revision, only as far as MayShareTxn and Enqueues allow.
func TestWhichWritesOnOneLockShareATransaction(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	type kind struct{ mayShareTxn, enqueues bool }
	var (
		plain       = kind{}
		release     = kind{mayShareTxn: true}
		claim       = kind{mayShareTxn: true, enqueues: true}
		claimIfFree = kind{enqueues: true}
	)

	for name, c := range map[string]struct {
		writes []kind
		want   []int64 // the number of each write's transaction
	}{
		"a write, a release and a claim":    {[]kind{plain, release, claim}, []int64{0, 0, 0}},
		"a write after a release":           {[]kind{release, plain}, []int64{0, 1}},
		"a claim that depends on a release": {[]kind{release, claimIfFree}, []int64{0, 1}},
		"two claims":                        {[]kind{claim, claim}, []int64{0, 1}},
		"a release between two claims":      {[]kind{claim, release, claim}, []int64{0, 0, 1}},
		"a release behind a deferred write": {[]kind{plain, plain, release}, []int64{0, 1, 1}},
		"a release behind a deferred claim": {[]kind{claim, claim, release}, []int64{0, 1, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSession(t, cluster)
			var writes []*sessiontxn.Write
			for i, k := range c.writes {
				w := put(fmt.Sprint(t.Name(), i))
				w.Locks = []string{"lock"}
				w.MayShareTxn, w.Enqueues = k.mayShareTxn, k.enqueues
				writes = append(writes, w)
			}
			elsewhere := put(t.Name())
			elsewhere.Enqueues = true

			s.together(grpcfault.Pass, func() {
				for _, w := range writes {
					s.Hand(w)
				}
				s.Hand(elsewhere)
			})

			s.wantOutcome(elsewhere, true, nil)
			var got []int64
			for _, w := range writes {
				s.wantOutcome(w, true, nil)
				got = append(got, w.Revision-elsewhere.Revision) // the claim on another lock waits for none of them
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("the writes went in transactions %v, want %v", got, c.want)
			}
		})
	}
}

// Writes of all sizes that the client uses are batched in every way that fits.
func TestEveryTransactionIsWithinTheLimits(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	var writes []*sessiontxn.Write
	for size := 1; size <= 100; size += 9 {
		for _, common := range []bool{false, true} {
			writes = append(writes, sized(size, common))
		}
	}

	all := sessiontxn.NewWrite(sessiontxn.Request{Then: []clientv3.Op{clientv3.OpPut("all", "x")}}) // like UpdateAll
	for i := range 99 {
		name := fmt.Sprintf("all/%d", i)
		all.Locks = append(all.Locks, name)
		all.If = append(all.If, clientv3.Compare(clientv3.CreateRevision(name), "=", 0))
		enqueue := []clientv3.Op{clientv3.OpPut(name, "x"), clientv3.OpGet(name), clientv3.OpGet("fence")}
		all.Then = append(all.Then, clientv3.OpTxn(nil, enqueue, nil))
	}
	writes = slices.Insert(writes, len(writes)/2, all)

	s.together(grpcfault.Pass, func() {
		for _, w := range writes {
			s.Hand(w)
		}
	})

	for _, w := range writes {
		s.wantOutcome(w, true, nil)
	}
}

// sized returns a write of n keys. If common is set, it is behind a fence that other
// writes put, too.
func sized(n int, common bool) *sessiontxn.Write {
	w := putBehind("common", fmt.Sprintf("common/%d", n))
	if !common {
		w = put(fmt.Sprintf("own/%d", n))
	}
	for i := 1; i < n; i++ {
		w.Then = append(w.Then, clientv3.OpPut(fmt.Sprintf("%s/%d", w.Then[0].KeyBytes(), i), "x"))
	}
	return w
}

// putClaim returns a write that stands for a new claim on a lock.
func putClaim(lock, key string) *sessiontxn.Write {
	then := []clientv3.Op{clientv3.OpPut(key, "x")}
	return sessiontxn.NewWrite(sessiontxn.Request{Locks: []string{lock}, Then: then, Enqueues: true, MayShareTxn: true})
}

// Each new claim on a lock takes a commit of its own, but a release does not wait for all of those. It does wait for
// the writes under its lock, and the claims keep their order.
func TestReleaseOvertakesNewClaims(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	token := require.Must(s.etcd.Put(bounded(t), "held", "x"))(t).Header.Revision

	var claims []*sessiontxn.Write
	for i := range 10 {
		claims = append(claims, putClaim("a", fmt.Sprint("claim/", i)))
	}
	first, second, release := put("a"), put("a"), sessiontxn.NewDelete("a", "held", fencing.Token(token), func() {})
	s.together(grpcfault.Pass, func() {
		for _, w := range append(claims, first, second, release) {
			s.Hand(w)
		}
	})
	s.Flush()

	wantInOrder(t, "the claims", claims...)
	wantInOrder(t, "two writes, their release and the sixth claim", first, second, release, claims[5])
}

// A holder that keeps writing does not keep its session's next claim out of the queue.
func TestWritesDoNotStarveANewClaim(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	claims := []*sessiontxn.Write{putClaim("a", "claim/1"), putClaim("a", "claim/2")}

	var last *sessiontxn.Write
	s.together(func(r grpcfault.Request) error {
		if r.N <= 20 {
			last = put("a")
			s.Hand(last)
		}
		return r.Send()
	}, func() {
		for _, w := range append([]*sessiontxn.Write{put("a"), put("a"), put("a"), put("a")}, claims...) {
			s.Hand(w)
		}
	})
	s.Flush()

	if claims[1].Revision >= last.Revision-4 {
		t.Errorf("the claims were put at revisions %d and %d, want them well before the last write, at %d",
			claims[0].Revision, claims[1].Revision, last.Revision)
	}
}

// wantInOrder checks that writes were applied, and none in an earlier transaction than the one before it.
func wantInOrder(t *testing.T, what string, writes ...*sessiontxn.Write) {
	t.Helper()
	var revisions []int64
	for _, w := range writes {
		if !w.Applied {
			t.Fatalf("%s: one was not applied: %v", what, w.Err)
		}
		revisions = append(revisions, w.Revision)
	}
	if !slices.IsSorted(revisions) {
		t.Errorf("%s: got the revisions %v, want them in order", what, revisions)
	}
}
