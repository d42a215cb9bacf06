package sessiontxn_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Whatever happens to requests and answers in transit, each write is applied once, and
// the caller learns whether its compares held.
func TestEachWriteLandsOnce(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	duplicateThen := func(fault grpcfault.Fault) grpcfault.Fault {
		return func(r grpcfault.Request) error {
			_ = r.Send()
			return fault(r)
		}
	}

	for name, fault := range map[string]grpcfault.Fault{
		"the answer is lost":         grpcfault.LoseAnswer,
		"the request is lost":        grpcfault.Drop,
		"the request hangs":          grpcfault.Hang,
		"a duplicate comes first":    grpcfault.Duplicate,
		"a proxy gives up":           duplicateThen(grpcfault.Refuse(status.Error(codes.DeadlineExceeded, "proxy"))),
		"a proxy cancels":            duplicateThen(grpcfault.Refuse(status.Error(codes.Canceled, "proxy"))),
		"an answer after the second": duplicateThen(grpcfault.Hang),
	} {
		t.Run(name, func(t *testing.T) {
			s := newSession(t, cluster)
			var mu sync.Mutex
			var duplicates []*pb.TxnRequest
			nothing := []clientv3.Cmp{clientv3.Compare(clientv3.Version("nothing"), ">", 0)}

			for round, applied := range []bool{false, true} { // in the second round, the second write has an old mark
				one, other := put(fmt.Sprint(t.Name(), round, "/1")), put(fmt.Sprint(t.Name(), round, "/2"))
				if !applied {
					other.If = nothing
				}

				s.together(func(r grpcfault.Request) error {
					mu.Lock()
					duplicates = append(duplicates, r.Txn)
					mu.Unlock()
					if r.N == 1 {
						return fault(r)
					}
					return r.Send()
				}, func() {
					s.conn.SetHedging(true) // for these two, but not for the write that makes them wait
					s.Hand(one)
					s.Hand(other)
				})

				s.wantOutcome(one, true, nil)
				s.wantOutcome(other, applied, nil)
				s.conn.SetHedging(false)
			}

			mu.Lock()
			defer mu.Unlock()
			for _, txn := range duplicates {
				if s.land(txn) {
					t.Error("a duplicate has landed after the writer was told")
				}
			}
		})
	}
}

// A member refuses a transaction because of one write. The other writes are applied. By the time
// its caller learns of the refusal, no duplicate of the refused write can be applied any more.
func TestRefusedWriteSpoilsNoOther(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	var duplicates []*pb.TxnRequest
	writes := []*sessiontxn.Write{put("1"), put("2"), put("3"), put("forbidden")}

	s.together(func(r grpcfault.Request) error {
		if grpcfault.Puts("forbidden")(r.Txn) {
			duplicates = append(duplicates, r.Txn)
			return rpctypes.ErrGRPCPermissionDenied
		}
		return r.Send()
	}, func() {
		for _, w := range writes {
			s.Hand(w)
		}
	})

	awaitWrite(t, writes[3])
	for _, txn := range duplicates {
		if s.land(txn) {
			t.Error("a refused write has landed after its writer was told")
		}
	}

	for i, w := range writes {
		if i == 3 {
			s.wantOutcome(w, false, rpctypes.ErrPermissionDenied)
		} else {
			s.wantOutcome(w, true, nil)
		}
	}
}

func TestTooLargeWriteSpoilsNoOther(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	large := put("large")
	large.Then = []clientv3.Op{clientv3.OpPut("large", string(make([]byte, 1600<<10)))}
	small := put("small")

	s.together(grpcfault.Pass, func() {
		s.Hand(large)
		s.Hand(small)
	})
	s.wantOutcome(large, false, rpctypes.ErrRequestTooLarge)
	s.wantOutcome(small, true, nil)
}

// A large write takes a while on a slow link. Duplicates of it would fill the link, so that
// none gets through in time.
func TestLargeWriteIsNotCopiedTooSoon(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	s.conn.SetHedging(true)
	duplicates := make(chan int, 100)
	s.inject(func(r grpcfault.Request) error {
		if r.N > 1 {
			duplicates <- r.N
			return r.Send()
		}
		select {
		case <-duplicates:
			t.Error("a duplicate was sent within half a second")
		case <-time.After(500 * time.Millisecond):
		}
		return r.Send()
	})

	large := put("large")
	large.Then = []clientv3.Op{clientv3.OpPut("large", string(make([]byte, 1<<20)))}
	s.Hand(large)
	s.wantOutcome(large, true, nil)
}

// One write never gets through, for example because of a proxy with a limit. The others
// do not wait for it forever. A write that was given up is not applied later.
func TestWriteThatNeverGetsThroughSpoilsNoOther(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	var duplicates []*pb.TxnRequest
	stuck, other := put("stuck"), put("other")

	s.together(func(r grpcfault.Request) error {
		if grpcfault.Puts("stuck")(r.Txn) {
			duplicates = append(duplicates, r.Txn)
			return status.Error(codes.Unknown, "a proxy's refusal")
		}
		return r.Send()
	}, func() {
		s.Hand(stuck)
		s.Hand(other)
	})

	awaitWrite(t, stuck)
	if stuck.Err == nil || stuck.Applied {
		t.Errorf("the write that never got through: applied %t, %v", stuck.Applied, stuck.Err)
	}
	s.wantOutcome(other, true, nil)

	for _, txn := range duplicates {
		if s.land(txn) {
			t.Error("a write has landed after it was given up")
		}
	}
}

// A user loses a permission while releasing a lock, and gets it back.
func TestWhatIsTakenBackIsTriedAgain(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	first, err := s.etcd.Put(t.Context(), "claim", "")
	if err != nil {
		t.Fatal(err)
	}

	gone := make(chan struct{})
	back := sessiontxn.NewDelete("lock", "claim", fencing.Token(first.Header.Revision), func() { close(gone) })
	s.together(func(r grpcfault.Request) error {
		if r.N == 1 {
			return rpctypes.ErrGRPCPermissionDenied
		}
		return r.Send()
	}, func() { s.Hand(back) })

	awaitWrite(t, back)
	if !errors.Is(back.Err, rpctypes.ErrPermissionDenied) {
		t.Errorf("at first: got %v, want %v", back.Err, rpctypes.ErrPermissionDenied)
	}

	select {
	case <-gone:
	case <-time.After(20 * time.Second):
		t.Fatal("it was not taken back")
	}
	if found, err := s.etcd.Get(t.Context(), "claim"); err != nil || len(found.Kvs) > 0 {
		t.Errorf("afterwards: %v, %v, want it gone", found, err)
	}
}

// Clients that watch a lock look for the seal where EnsureSeal says it is, to find out how a
// claim ended. That location is right even if the seal was put for an earlier caller that has
// given up, and while other writes are queued.
func TestSealIsWhereBeginSays(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	committer := sessiontxn.New(t.Context(), s.conn, space, s.lease, func(error) {})

	ctx, leave := context.WithCancel(t.Context())
	left := make(chan struct{})
	s.inject(func(r grpcfault.Request) error {
		leave()
		<-left
		return r.Send()
	})
	_, err := committer.EnsureSeal(ctx, "lock/first")
	if !errors.Is(err, sessiontxn.ErrUnanswered) {
		t.Fatalf("the first EnsureSeal: got %v, want ErrUnanswered", err)
	}

	write := put("beside")
	committer.Hand(write)
	second := make(chan string, 1)
	go func() {
		at, err := committer.EnsureSeal(t.Context(), "lock/second")
		if err != nil {
			t.Error(err)
		}
		second <- at
	}()
	committer.AwaitWaiting(2)

	close(left)
	if at := <-second; at != "lock/first" {
		t.Errorf("EnsureSeal says that the seal is at %q, and it is at lock/first", at)
	}
	awaitWrite(t, write)
}

// A lone write has no nested transaction, and is applied once although its answer is lost.
func TestLoneWriteIsFlat(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	rule := s.faults.Set(1, grpcfault.Any, grpcfault.LoseAnswer)
	w := put("lone")
	s.Hand(w)
	s.wantOutcome(w, true, nil)

	sent := rule.Taken()[0]
	if len(sent.Success) != 2 || sent.Success[1].GetRequestPut() == nil {
		t.Errorf("got the operations %v, want a put of the seal and one of the key", sent.Success)
	}
	if s.land(sent) {
		t.Error("a duplicate has landed after the writer was told")
	}
}

// A flat write whose compares fail has not changed the seal. Its caller is told only once a late
// duplicate can no longer be applied, even if the compares hold by then.
func TestFlatWriteThatFailsIsDecided(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	rule := s.inject(grpcfault.Pass)
	w := put("lone")
	w.If = []clientv3.Cmp{clientv3.Compare(clientv3.Version("condition"), ">", 0)}
	s.Hand(w)
	s.wantOutcome(w, false, nil)

	if _, err := s.etcd.Put(bounded(t), "condition", ""); err != nil {
		t.Fatal(err)
	}
	if s.land(rule.Taken()...) {
		t.Error("a duplicate has landed after the writer was told")
	}
}

// A write whose compare fails leaves a mark, which says nothing about a later write whose answer is lost.
func TestOldMarkDoesNotCount(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	s.inject(grpcfault.Duplicate)

	for i, applied := range []bool{false, true, false, true} {
		w := put(fmt.Sprint("key", i))
		if !applied {
			w.If = []clientv3.Cmp{clientv3.Compare(clientv3.Version("absent"), ">", 0)}
		}
		s.Hand(w)
		s.wantOutcome(w, applied, nil)
	}

	if got := s.Undecided(); got != 0 {
		t.Errorf("the committer remembers %d transactions, want none", got)
	}
}

// A delete is retried as often as it takes, and its claim's key is freed once, when the claim is gone.
func TestDeleteOutlastsSeveralRefusals(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	claim := put("claim")
	s.Hand(claim)
	s.wantOutcome(claim, true, nil)

	moreThanTheSeal := func(txn *pb.TxnRequest) bool { return len(txn.Success) > 1 }
	s.faults.Set(2, moreThanTheSeal, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
	var freed atomic.Int64
	s.Hand(sessiontxn.NewDelete("claim", "claim", fencing.Token(claim.Revision), func() { freed.Add(1) }))
	require.Eventually(t, require.Timeout, 10*time.Millisecond, "the key is free", func() bool {
		return freed.Load() > 0
	})

	if exists := s.version("claim") > 0; exists || freed.Load() != 1 {
		t.Errorf("the key was freed %d times, and the claim exists: %t; want once, and false", freed.Load(), exists)
	}
}

// The writer returns its slot whether it had to wait for it or not, and also when its write is withdrawn or refused.
func TestWriterReturnsItsSlot(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	takeAll := func(class conn.Class) (releases []func()) {
		for {
			release, ok := s.conn.TryAcquireWrite(class)
			if !ok {
				return releases
			}
			releases = append(releases, release)
		}
	}
	s.Flush()
	taken := takeAll(conn.Sheddable)

	// Each claim waits in vain. The next write interrupts the writer's wait, except after the last claim.
	for i := range 3 {
		urgent := put(fmt.Sprint("urgent", i))
		s.Hand(urgent)
		s.wantOutcome(urgent, true, nil)

		claim := put("claim")
		claim.Enqueues = true
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		_ = s.Do(ctx, claim)
		cancel()
		s.wantOutcome(claim, false, sessiontxn.ErrNotSent)
	}
	for _, release := range taken {
		release()
	}
	s.Flush()

	refused := put("refused")
	s.faults.Set(1, grpcfault.Any, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
	s.Hand(refused)
	s.wantOutcome(refused, false, rpctypes.ErrPermissionDenied)
	s.Flush()

	for _, class := range []conn.Class{conn.Sheddable, conn.Urgent} {
		if got := len(takeAll(class)); got != len(taken) {
			t.Errorf("got %d free slots of the class %v, want %d", got, class, len(taken))
		}
	}
}
