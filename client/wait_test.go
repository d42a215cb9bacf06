package client_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
)

// The error of a timeout names the lock's holder: the head of the queue, not just the
// claim ahead of the caller's.
func TestTimeOutNamesTheHolder(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	between := waitFor(t, etcd, member(t, cluster, "between"), "orders", 2)
	late := session(t, member(t, cluster, "late"), time.Minute) // opening it takes time, too
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	start := time.Now()
	_, err := late.Lock(ctx, "orders")
	mustBe(t, "Lock", err, context.DeadlineExceeded)
	lockedError(t, "Lock", err, "holder", held.Token())
	if took := time.Since(start); took < 300*time.Millisecond {
		t.Errorf("gave up after %v, want the whole 300 ms waited out", took)
	}
	awaitQueue(t, etcd, "orders", 2)
	unlock(t, held)
	unlock(t, granted(t, between))
}

// No matter how often the lock changes hands, a wait lasts until its timeout.
func TestTimeOutIsWaitedOutUnderChurn(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	churn, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan struct{})
	other := member(t, cluster, "churn")
	go func() { // waiters ahead and behind come and go
		defer close(ended)
		for churn.Err() == nil {
			ctx, cancel := context.WithTimeout(churn, 20*time.Millisecond)
			_, _ = other.Lock(ctx, "orders")
			cancel()
		}
	}()
	waiter := session(t, member(t, cluster, "waiter"), time.Minute)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	start := time.Now()
	_, err := waiter.Lock(ctx, "orders")
	took := time.Since(start)
	stop()
	<-ended
	mustBe(t, "Lock", err, context.DeadlineExceeded)
	lockedError(t, "Lock", err, "holder", held.Token())
	if took < time.Second {
		t.Errorf("gave up after %v, want 1 s waited out", took)
	}
	unlock(t, held)
	awaitQueue(t, etcd, "orders", 0)
}

// A waiter whose lease ends in the queue must not be told that it holds (etcd issue
// 11456), no matter how close the two events are.
func TestWaiterWithoutALeaseNeverHolds(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	holder, waiter := member(t, cluster, "holder"), member(t, cluster, "waiter")
	for round := range 20 {
		held := hold(t, holder, "orders")
		s := session(t, waiter, 5*time.Second)
		waiting := waitFor(t, etcd, s, "orders", 2)
		revoke(t, etcd, s)
		if round%2 == 0 {
			unlock(t, held)
		}
		got := receive(t, waiting, "a waiter whose lease was revoked")
		if got.err == nil {
			t.Fatalf("round %d: the waiter got the lock, want ErrLost", round)
		}
		mustBe(t, "Lock of the waiter", got.err, client.ErrLost)
		receive(t, s.Done(), "Done of a session whose lease was revoked")
		if round%2 == 1 {
			unlock(t, held)
		}
	}
}

// The same is true if only the claim was deleted, by hand, and the session lives on.
func TestWaiterWithoutAClaimIsLost(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	s := session(t, member(t, cluster, "waiter"), 5*time.Second)
	waiting := waitFor(t, etcd, s, "orders", 2)
	claim := queueOf(t, etcd, "orders")[1]
	if _, err := etcd.Delete(t.Context(), string(claim.Key)); err != nil {
		t.Fatal(err)
	}
	got := receive(t, waiting, "a waiter whose claim was deleted")
	mustBe(t, "Lock of the waiter", got.err, client.ErrLost)
	unlock(t, held)
	if err := s.Err(); err != nil {
		t.Errorf("the session: got %v, want it alive", err)
	}
	unlock(t, hold(t, s, "orders"))
}

// The same is true if the claim was deleted together with the holder's.
func TestWaiterDeletedWithTheHolderIsLost(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	waiting := waitFor(t, etcd, member(t, cluster, "waiter"), "orders", 2)
	if _, err := etcd.Delete(t.Context(), queuePrefix("orders"), clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	got := receive(t, waiting, "a waiter whose claim was deleted")
	mustBe(t, "Lock of the waiter", got.err, client.ErrLost)
	mustBe(t, "Unlock of the holder", held.Unlock(t.Context()), client.ErrLost)
}

// The same is true if the holder then releases the lock and takes it again. The waiter may
// not know of its loss yet, and take the lock. But it cannot write, and notices soon.
func TestDeletedWaiterCannotWrite(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	holder := member(t, cluster, "holder")
	held := hold(t, holder, "orders")
	waiting := waitFor(t, etcd, member(t, cluster, "waiter"), "orders", 2)
	claim := queueOf(t, etcd, "orders")[1]
	if _, err := etcd.Delete(t.Context(), string(claim.Key)); err != nil {
		t.Fatal(err)
	}
	held.Release()
	unlock(t, hold(t, holder, "orders"))
	got := receive(t, waiting, "the deleted waiter")
	if got.err != nil {
		mustBe(t, "Lock of the deleted waiter", got.err, client.ErrLost)
		return
	}
	_, err := got.lock.KV().Put(t.Context(), "n", []byte("1"))
	mustBe(t, "Put of the deleted waiter", err, fencing.ErrNotHeld)
	receive(t, got.lock.Done(), "the loss")
	mustBe(t, "the deleted waiter's lock", got.lock.Err(), client.ErrLost)
}

// After more than a short wait, a waiter whose lease has ended never holds.
func TestRevokedWaiterIsNotHandedTheLock(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	var cost costs
	holder, waiter := session(t, member(t, cluster, "holder"), time.Minute), session(t, cost.client(t, cluster), time.Minute)
	held := hold(t, holder, "orders")
	next := goLock(t.Context(), holder, "orders")
	awaitLocalQueue(t, holder, 1)
	waiting := waitFor(t, etcd, waiter, "orders", 2)
	watches, since := int64(0), time.Now()
	eventually(t, limit, "both watches have lasted for a second", func() bool {
		if n := cost.watches.Load(); n != watches {
			watches, since = n, time.Now()
		}
		return watches > 1 && cost.reads.Load() > 0 && time.Since(since) > time.Second
	})
	revoke(t, etcd, waiter)
	unlock(t, held)
	mustBe(t, "Lock of the revoked waiter", receive(t, waiting, "the revoked waiter").err, client.ErrLost)
	unlock(t, granted(t, next))
}

func TestWaitSurvivesCompaction(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	waiting := waitFor(t, etcd, member(t, cluster, "waiter"), "orders", 2)
	for range 1000 {
		if _, err := etcd.Put(t.Context(), "busy", "x"); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := etcd.Compact(t.Context(), revision(t, etcd), clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}
	unlock(t, held)
	if got := receiveWithin(t, 10*time.Second, waiting, "a waiter after compaction"); got.err != nil {
		t.Errorf("got %v, want the lock", got.err)
	}
}

// ahead runs a function once, before the next watch is requested.
type ahead struct{ f atomic.Pointer[func()] }

func (a *ahead) intercept(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, cc, method, opts...)
	return aheadStream{stream, a}, err
}

type aheadStream struct {
	grpc.ClientStream
	of *ahead
}

func (s aheadStream) SendMsg(m any) error {
	if w, ok := m.(*pb.WatchRequest); ok && w.GetCreateRequest() != nil {
		if f := s.of.f.Swap(nil); f != nil {
			(*f)()
		}
	}
	return s.ClientStream.SendMsg(m)
}

// The lock becomes free after a waiter has seen it held, but before its watch has
// started. No event reports this, but the read that follows does.
func TestLockThatIsFreedBeforeTheWatch(t *testing.T) {
	cluster := oneMember(t)
	var before ahead
	etcd, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(before.intercept)}})
	if err != nil {
		t.Fatal(err)
	}
	defer etcd.Close()
	holder, waiter := member(t, cluster, "holder"), connect(t, client.Config{Etcd: etcd})
	var took []time.Duration
	for i := range 15 {
		name := fmt.Sprint("orders/", i) // a new name, so no earlier watch exists
		held := hold(t, holder, name)
		freed := make(chan time.Time, 1)
		free := func() {
			unlock(t, held)
			freed <- time.Now()
		}
		before.f.Store(&free)
		next := hold(t, waiter, name)
		took = append(took, time.Since(receive(t, freed, "the unlock")))
		unlock(t, next)
	}
	slices.Sort(took)
	if median := took[len(took)/2]; median > 100*time.Millisecond {
		t.Errorf("it took %v in the median until the waiter had the lock, want milliseconds; all: %v", median, took)
	}
}

// lagging serves the next watch as a member would that has applied everything up to a
// revision, and the rest a moment later.
type lagging struct{ at atomic.Int64 }

func (l *lagging) intercept(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, cc, method, opts...)
	return &laggingStream{ClientStream: stream, of: l}, err
}

type laggingStream struct {
	grpc.ClientStream
	of *lagging
	at atomic.Int64
}

func (s *laggingStream) SendMsg(m any) error {
	if w, ok := m.(*pb.WatchRequest); ok && w.GetCreateRequest() != nil {
		if at := s.of.at.Swap(0); at != 0 {
			w.GetCreateRequest().StartRevision = at + 1
			s.at.Store(at)
		}
	}
	return s.ClientStream.SendMsg(m)
}

func (s *laggingStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if w, ok := m.(*pb.WatchResponse); ok && err == nil && w.Created {
		if at := s.at.Swap(0); at != 0 {
			w.Header.Revision = at
		}
	}
	return err
}

// A member that is behind reports that the holder has released an earlier claim, which had
// the same key. The waiter must not take this for the end of the present one.
func TestWaiterAtAMemberThatIsBehind(t *testing.T) {
	cluster := oneMember(t)
	var behind lagging
	etcd, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(behind.intercept)}})
	if err != nil {
		t.Fatal(err)
	}
	defer etcd.Close()
	holder, waiter := member(t, cluster, "holder"), connect(t, client.Config{Etcd: etcd})
	held := hold(t, holder, "orders")
	key, before := string(claimOf(t, etcd, held).Key), revision(t, etcd)
	for again := true; again; again = string(claimOf(t, etcd, held).Key) != key {
		held.Release()
		held = hold(t, holder, "orders")
	}
	behind.at.Store(before)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err = waiter.Lock(ctx, "orders")
	mustBe(t, "Lock while another client holds", err, context.DeadlineExceeded)
	unlock(t, held)
}

// A waiter's claim is broken, and then the holder hands over and queues again. The waiter
// does not hold, even if it learns of both at once.
func TestBrokenWaiterNeverHolds(t *testing.T) {
	cluster := oneMember(t)
	var before ahead
	var behind lagging
	etcd, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(before.intercept, behind.intercept)}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = etcd.Close() })
	breaker, waiter := member(t, cluster, "breaker"), connect(t, client.Config{Etcd: etcd})
	for _, atOnce := range []bool{true, false} {
		s := session(t, breaker, time.Minute)
		held := hold(t, s, "orders")
		next := goLock(t.Context(), s, "orders")
		awaitLocalQueue(t, s, 1)
		handOver := func() {
			breakLock(t, breaker, "orders", fencing.Token(queueOf(t, etcd, "orders")[1].CreateRevision))
			unlock(t, held)
		}
		if atOnce {
			behind.at.Store(revision(t, etcd))
			before.f.Store(&handOver)
		}
		waiting := goLock(context.Background(), waiter, "orders")
		if !atOnce {
			awaitQueue(t, etcd, "orders", 2)
			handOver()
		}
		mustBe(t, "Lock of the broken waiter", receive(t, waiting, "the broken waiter").err, client.ErrLost)
		unlock(t, granted(t, next))
	}
}
