package client_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// crowdPermits is a limit above which the claims of a semaphore are counted, and not compared.
const crowdPermits = 20

// line is a semaphore whose permits are all taken, and a client with many waiters for it.
type line struct {
	*faulty
	holder  *client.Session
	held    []*client.Permit
	waiting []<-chan locktest.Result[*client.Permit] // in the order of the queue
	cancel  []context.CancelFunc
}

// newLine returns when all waiters are watching, and none will read again before its next poll.
func newLine(t *testing.T, waiters int) *line {
	t.Helper()
	l := &line{faulty: newFaulty(t, require.Timeout)}
	l.holder = newSession(t, dial(t, l.endpoints), time.Minute)
	for range crowdPermits {
		l.held = append(l.held, mustTakePermit(t, l.holder.Semaphore("jobs", crowdPermits)))
	}

	// A waiter reads when it has put its claim, and when it has begun to watch, and then not for ten seconds.
	l.awaitReads(t, 2*waiters, func() {
		for i := range waiters {
			ctx, cancel := context.WithCancel(t.Context())
			l.cancel = append(l.cancel, cancel)
			l.waiting = append(l.waiting, goPermit(ctx, l.Semaphore("jobs", crowdPermits)))
			awaitClaims(t, l.etcd, permitPrefix("jobs"), crowdPermits+i+1)
		}
	})
	return l
}

// awaitReads calls cause, and returns when n reads that the client has sent since have been answered.
func (l *line) awaitReads(t *testing.T, n int, cause func()) {
	t.Helper()
	var answered atomic.Int64
	l.faults.Set(grpcfault.All, func(txn *pb.TxnRequest) bool { return !grpcfault.Writes(txn) }, func(r grpcfault.Request) error {
		defer answered.Add(1)
		return r.Send()
	})
	defer l.faults.Clear()

	cause()
	eventually(t, "the waiters have read", func() bool { return answered.Load() >= int64(n) })
}

// awaitGrant waits for a waiter's permit, for less time than its next poll would take.
func (l *line) awaitGrant(t *testing.T, i int) {
	t.Helper()
	require.NoError(t, locktest.AwaitWithin(t, noticeTimeout, l.waiting[i], fmt.Sprint("waiter ", i)).Err)
}

// permitsRead matches the transactions that read the queue of the semaphore in any case.
func permitsRead(txn *pb.TxnRequest) bool {
	return len(txn.Success) > 0 && string(txn.Success[0].GetRequestRange().GetKey()) == permitPrefix("jobs")
}

// A release costs a few reads, however many callers of a client wait, and they get their permits in order.
func TestReleaseWakesFewWaiters(t *testing.T) {
	t.Parallel()
	l := newLine(t, crowdPermits)
	reads := l.faults.Set(grpcfault.All, permitsRead, grpcfault.Pass)

	const releases = 5
	for i := range releases {
		mustUnlock(t, l.held[crowdPermits-1-i]) // one of the claims that each of the waiters is behind
		l.awaitGrant(t, i)
		locktest.WantWaiting(t, l.waiting[i+1], "the next waiter")
	}

	// The next waiter reads when it becomes the first, when it has begun to watch, and when its permit is free.
	if got := len(reads.Taken()); got > 5*releases {
		t.Errorf("%d releases caused %d reads of the queue, want at most %d", releases, got, 5*releases)
	}
}

// A waiter in the middle of a line notices at once that its claim is gone. The line goes on without it, and
// without a first waiter that gives up.
func TestWaitersLeaveALine(t *testing.T) {
	t.Parallel()
	l := newLine(t, 4)
	oldestFirst := clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend)
	claims := require.Must(l.etcd.Get(t.Context(), permitPrefix("jobs"), clientv3.WithPrefix(), oldestFirst))(t).Kvs

	require.Must(l.etcd.Delete(t.Context(), string(claims[crowdPermits+1].Key)))(t)
	wantError(t, "a broken waiter", locktest.AwaitWithin(t, noticeTimeout, l.waiting[1], "a broken waiter").Err, client.ErrLost)

	l.cancel[0]()
	wantError(t, "the first waiter", locktest.Await(t, l.waiting[0], "the first waiter").Err, context.Canceled)
	mustUnlock(t, l.held[0])
	l.awaitGrant(t, 2)
	locktest.WantWaiting(t, l.waiting[3], "the last waiter")
}

// A line is in the order of the queue, even if a waiter joins it after the one behind it.
func TestWaiterJoinsALineLate(t *testing.T) {
	t.Parallel()
	l := newLine(t, 0)
	reads := l.faults.Set(grpcfault.All, permitsRead, grpcfault.Pass)
	proceed := make(chan struct{})
	slow := l.faults.Set(1, permitsRead, func(r grpcfault.Request) error {
		<-proceed
		return r.Send()
	})

	l.waiting = append(l.waiting, goPermit(t.Context(), l.Semaphore("jobs", crowdPermits)))
	eventually(t, "the earlier waiter reads its position", func() bool { return len(slow.Taken()) > 0 })
	later := goPermit(t.Context(), l.Semaphore("jobs", crowdPermits))
	eventually(t, "the later waiter is in line", func() bool { return len(reads.Taken()) >= 2 })

	l.awaitReads(t, 1, func() { close(proceed) })
	mustUnlock(t, l.held[crowdPermits-1])
	l.awaitGrant(t, 0)
	locktest.WantWaiting(t, later, "the later waiter")
}

// If many permits become free at once, the waiters do not read one after another. So a read that hangs holds up only its own waiter.
func TestWaitersOfALineAreGrantedTogether(t *testing.T) {
	t.Parallel()
	const waiters = 10
	l := newLine(t, waiters)

	granted := make(chan error, waiters)
	for _, waiting := range l.waiting {
		go func() { granted <- (<-waiting).Err }()
	}
	second := require.Must(l.etcd.Get(t.Context(), permitPrefix("jobs"), clientv3.WithPrefix(),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend)))(t).Kvs[crowdPermits+1]
	l.faults.Set(1, func(txn *pb.TxnRequest) bool {
		return permitsRead(txn) && txn.Success[0].GetRequestRange().MaxCreateRevision == second.CreateRevision
	}, grpcfault.Hang)

	revoke(t, l.etcd, l.holder)
	for range waiters - 1 {
		require.NoError(t, locktest.AwaitWithin(t, noticeTimeout, granted, "a waiter"))
	}
}

// A large semaphore has no permit too many, and a claim without a lease is reported, although only keys are read.
func TestFullLargeSemaphore(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, s := cluster.Client(t), newClient(t, cluster, "a").Semaphore("jobs", crowdPermits)
	for range crowdPermits - 1 {
		mustTakePermit(t, s)
	}
	require.Must(s.Acquire(t.Context(), client.Options{Try: true}))(t)

	before := revision(t, etcd)
	wantError(t, "a try", errOf(s.Acquire(t.Context(), client.Options{Try: true})), client.ErrLocked)
	if got := revision(t, etcd); got != before {
		t.Errorf("a refused try moved the revision from %d to %d, want no write", before, got)
	}
	err := timeOut(t, 200*time.Millisecond, func(ctx context.Context) error { return errOf(s.Acquire(ctx, client.Options{})) })
	wantError(t, "one caller too many", err, client.ErrLocked)
	awaitClaims(t, etcd, permitPrefix("jobs"), crowdPermits)

	// The key without a lease becomes the oldest claim.
	require.Must(etcd.Delete(t.Context(), permitPrefix("jobs"), clientv3.WithPrefix()))(t)
	require.Must(etcd.Put(t.Context(), permitPrefix("jobs")+"someone", ""))(t)
	s = newClient(t, cluster, "b").Semaphore("jobs", crowdPermits)
	for range crowdPermits - 1 {
		mustTakePermit(t, s)
	}
	err = locktest.AwaitWithin(t, noticeTimeout, goPermit(t.Context(), s), "a waiter behind a key without a lease").Err
	if err == nil || !strings.Contains(err.Error(), "someone") {
		t.Errorf("got %v, want an error that names the key without a lease", err)
	}
}

// Whatever another tool stores in a claim, a reader waits for it. It does not wait for a reader whose fields are in another order.
func TestReaderBesideOtherValues(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, c := cluster.Client(t), newClient(t, cluster, "a")
	lease := newLease(t, etcd)

	for i, other := range []struct {
		value  string
		shared bool
	}{
		{"", false},
		{"~", false},
		{`{"mode":"exclusive"}`, false},
		{`{"mode":"sharedx"}`, false},
		{`{"owner":"a","mode":"exclusive"}`, false},
		{`{"owner":"a","mode":"shared"}`, true},
	} {
		name := fmt.Sprint("orders/", i)
		mustShare(t, c, name)
		require.Must(etcd.Put(t.Context(), queuePrefix(name)+"other", other.value, clientv3.WithLease(lease)))(t)

		if other.shared {
			mustShare(t, c, name)
			require.Must(c.AcquireShared(t.Context(), name, client.Options{Try: true}))(t)
			continue
		}
		wantError(t, "a try behind "+other.value, errOf(c.AcquireShared(t.Context(), name, client.Options{Try: true})), client.ErrLocked)
		err := timeOut(t, 100*time.Millisecond, func(ctx context.Context) error { return errOf(c.AcquireShared(ctx, name, client.Options{})) })
		wantError(t, "a reader behind "+other.value, err, context.DeadlineExceeded)
	}
}
