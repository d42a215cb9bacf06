package journal_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv/journal"
)

// Whatever happens to requests and answers in transit, each write is applied once, and
// the caller learns whether its compares held.
func TestEachWriteLandsOnce(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	for name, meddle := range map[string]func(*session, request) error{
		"the answer is lost":         func(_ *session, r request) error { return r.unanswered() },
		"the request is lost":        func(*session, request) error { return status.Error(codes.Unavailable, "connection refused") },
		"the request hangs":          func(_ *session, r request) error { return r.lose() },
		"a copy comes first":         func(s *session, r request) error { s.land(r.txn); return r.send() },
		"a proxy gives up":           func(_ *session, r request) error { _ = r.send(); return status.Error(codes.DeadlineExceeded, "proxy") },
		"a proxy cancels":            func(_ *session, r request) error { _ = r.send(); return status.Error(codes.Canceled, "proxy") },
		"an answer after the second": func(s *session, r request) error { s.land(r.txn); return r.lose() },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSession(t, cluster)
			var mu sync.Mutex
			var copies []*pb.TxnRequest
			nothing := []clientv3.Cmp{clientv3.Compare(clientv3.Version("nothing"), ">", 0)}
			for round, applied := range []bool{false, true} { // in the second round, the second write has an old mark
				one, other := put(fmt.Sprint(t.Name(), round, "/1")), put(fmt.Sprint(t.Name(), round, "/2"))
				if !applied {
					other.If = nothing
				}
				s.together(func(r request) error {
					mu.Lock()
					copies = append(copies, r.txn)
					mu.Unlock()
					if r.n == 1 {
						return meddle(s, r)
					}
					return r.send()
				}, func() {
					s.Hand(one)
					s.Hand(other)
				})
				s.want(one, true, nil)
				s.want(other, applied, nil)
			}
			mu.Lock()
			defer mu.Unlock()
			for _, txn := range copies {
				if s.land(txn) {
					t.Error("a copy has landed after the writer was told")
				}
			}
		})
	}
}

// A member refuses a transaction because of one write. The others are applied. When the
// caller of the refused write learns of this, no copy of it can be applied any more.
func TestRefusedWriteSpoilsNoOther(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	var mu sync.Mutex // a slow machine sends several requests at once
	var copies []*pb.TxnRequest
	writes := []*journal.Write{put("1"), put("2"), put("3"), put("forbidden")}
	s.together(func(r request) error {
		for _, part := range r.txn.Success[1:] {
			if string(part.GetRequestTxn().Success[0].GetRequestPut().Key) == "forbidden" {
				mu.Lock()
				defer mu.Unlock()
				copies = append(copies, r.txn)
				return status.Convert(rpctypes.ErrGRPCPermissionDenied).Err()
			}
		}
		return r.send()
	}, func() {
		for _, w := range writes {
			s.Hand(w)
		}
	})
	await(t, writes[3])
	mu.Lock()
	defer mu.Unlock()
	for _, txn := range copies {
		if s.land(txn) {
			t.Error("a refused write has landed after its writer was told")
		}
	}
	for i, w := range writes {
		if i == 3 {
			s.want(w, false, rpctypes.ErrPermissionDenied)
		} else {
			s.want(w, true, nil)
		}
	}
}

func TestTooLargeWriteSpoilsNoOther(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	large := put("large")
	large.Then = []clientv3.Op{clientv3.OpPut("large", string(make([]byte, 1600<<10)))}
	small := put("small")
	s.together(nil, func() {
		s.Hand(large)
		s.Hand(small)
	})
	s.want(large, false, rpctypes.ErrRequestTooLarge)
	s.want(small, true, nil)
}

// A large write takes a while on a slow link. Copies of it would fill the link, so that
// none gets through in time.
func TestLargeWriteIsNotCopiedTooSoon(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	copies := make(chan int, 100)
	s.meddleWith(func(r request) error {
		if r.n > 1 {
			copies <- r.n
			return r.send()
		}
		select {
		case <-copies:
			t.Error("a copy was sent within half a second")
		case <-time.After(500 * time.Millisecond):
		}
		return r.send()
	})
	large := put("large")
	large.Then = []clientv3.Op{clientv3.OpPut("large", string(make([]byte, 1<<20)))}
	s.Hand(large)
	s.want(large, true, nil)
}

// One write never gets through, for example because of a proxy with a limit. The others
// do not wait for it forever. A write that was given up is not applied later.
func TestWriteThatNeverGetsThroughSpoilsNoOther(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	var mu sync.Mutex
	var copies []*pb.TxnRequest
	stuck, other := put("stuck"), put("other")
	s.together(func(r request) error {
		for _, part := range r.txn.Success[1:] {
			if string(part.GetRequestTxn().Success[0].GetRequestPut().Key) == "stuck" {
				mu.Lock()
				defer mu.Unlock()
				copies = append(copies, r.txn)
				return status.Error(codes.Unknown, "a proxy's refusal")
			}
		}
		return r.send()
	}, func() {
		s.Hand(stuck)
		s.Hand(other)
	})
	await(t, stuck)
	if stuck.Err == nil || stuck.Applied {
		t.Errorf("the write that never got through: applied %t, %v", stuck.Applied, stuck.Err)
	}
	s.want(other, true, nil)
	mu.Lock()
	defer mu.Unlock()
	for _, txn := range copies {
		if s.land(txn) {
			t.Error("a write has landed after it was given up")
		}
	}
}

// A user loses a permission while releasing a lock, and gets it back.
func TestWhatIsTakenBackIsTriedAgain(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	first, err := s.etcd.Put(t.Context(), "claim", "")
	if err != nil {
		t.Fatal(err)
	}
	gone := make(chan struct{})
	back := journal.NewDelete("lock", clientv3.Compare(clientv3.CreateRevision("claim"), "=", first.Header.Revision), "claim", func() { close(gone) })
	s.together(func(r request) error {
		if r.n == 1 {
			return status.Convert(rpctypes.ErrGRPCPermissionDenied).Err()
		}
		return r.send()
	}, func() { s.Hand(back) })
	if await(t, back); !errors.Is(back.Err, rpctypes.ErrPermissionDenied) {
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

// etcd evaluates the compares of a whole transaction before its first write. Two writes
// on one lock still see each other.
func TestWritesOnOneLockSeeEachOther(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	one, other := put("one"), put("other")
	one.Locks, other.Locks = []string{"lock"}, []string{"more", "lock"}
	one.If = []clientv3.Cmp{clientv3.Compare(clientv3.Version("other"), "=", 0)}
	other.If = []clientv3.Cmp{clientv3.Compare(clientv3.Version("one"), "=", 0)}
	s.together(nil, func() {
		s.Hand(one)
		s.Hand(other)
	})
	s.want(one, true, nil)
	s.want(other, false, nil)
}

// Clients that watch a lock look for the seal where Begin says it is, to find out how a
// claim ended. It is there even if it was put for a caller that has left, or while others
// write.
func TestSealIsWhereBeginSays(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	j := journal.New(t.Context(), s.wire, s.members, space, s.lease, func(error) {})
	ctx, leave := context.WithCancel(t.Context())
	left := make(chan struct{})
	s.meddleWith(func(r request) error {
		leave()
		<-left
		return r.send()
	})
	_, err := j.Begin(ctx, "lock/first")
	if !errors.Is(err, journal.ErrUnanswered) {
		t.Fatalf("the first Begin: got %v, want ErrUnanswered", err)
	}
	write := put("beside")
	j.Hand(write)
	second := make(chan string, 1)
	go func() {
		at, err := j.Begin(t.Context(), "lock/second")
		if err != nil {
			t.Error(err)
		}
		second <- at
	}()
	j.AwaitWaiting(2)
	close(left)
	if at := <-second; at != "lock/first" {
		t.Errorf("Begin says that the seal is at %q, and it is at lock/first", at)
	}
	await(t, write)
}

// Writes of all sizes that the client uses are batched in every way that fits.
func TestEveryTransactionIsWithinTheLimits(t *testing.T) {
	s := newSession(t, clustertest.Start(t, 1))
	var writes []*journal.Write
	for size := 1; size <= 100; size += 9 {
		for _, common := range []bool{false, true} {
			writes = append(writes, sized(size, common))
		}
	}
	all := &journal.Write{Then: []clientv3.Op{clientv3.OpPut("all", "x")}} // like LockAll
	for i := range 99 {
		name := fmt.Sprintf("all/%d", i)
		all.Locks = append(all.Locks, name)
		all.If = append(all.If, clientv3.Compare(clientv3.CreateRevision(name), "=", 0))
		all.Then = append(all.Then, clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut(name, "x"), clientv3.OpGet(name), clientv3.OpGet("fence")}, nil))
	}
	writes = slices.Insert(writes, len(writes)/2, all)
	s.together(nil, func() {
		for _, w := range writes {
			s.Hand(w)
		}
	})
	for _, w := range writes {
		s.want(w, true, nil)
	}
}

// sized returns a write of n keys. If common is set, it is behind a fence that other
// writes put, too.
func sized(n int, common bool) *journal.Write {
	w := behind("common", fmt.Sprintf("common/%d", n))
	if !common {
		w = put(fmt.Sprintf("own/%d", n))
	}
	for i := 1; i < n; i++ {
		w.Then = append(w.Then, clientv3.OpPut(fmt.Sprintf("%s/%d", w.Then[0].KeyBytes(), i), "x"))
	}
	return w
}
