package recipe_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// limit is the default timeout. Steps normally take milliseconds; the rest allows for a
// busy machine under -race.
const limit = 30 * time.Second

// oneMember starts a single member with a short election timeout. It is ready in 0.2 s,
// and grants TTLs of 1 s.
func oneMember(t testing.TB) *clustertest.Cluster {
	t.Helper()
	return clustertest.StartConfig(t, clustertest.Config{Members: 1, Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond})
}

// threeMembers starts three members with a short election timeout.
func threeMembers(t testing.TB) *clustertest.Cluster {
	t.Helper()
	return clustertest.StartConfig(t, clustertest.Config{Members: 3, Heartbeat: 50 * time.Millisecond, Election: 500 * time.Millisecond})
}

// connect returns a client that is closed at the end of the test.
func connect(t testing.TB, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.New(cfg)
	if err != nil {
		t.Fatalf("new client: %v", err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// member returns a client of all members of the cluster, with this owner. Its requests are patient enough for a busy machine.
func member(t testing.TB, cluster *clustertest.Cluster, owner string) *client.Client {
	t.Helper()
	return connect(t, client.Config{Endpoints: cluster.Endpoints(), Owner: owner, RequestTimeout: limit})
}

// session opens a session, for tests that need to know its lease.
func session(t testing.TB, c *client.Client, ttl time.Duration) *client.Session {
	t.Helper()
	s, err := c.NewSession(t.Context(), ttl)
	if err != nil {
		t.Fatalf("new session: %v", err)
	}
	return s
}

// bounded returns a context for calls that must not hang.
func bounded(t testing.TB) context.Context { return within(t, limit) }

// within returns a context that ends after d.
func within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// hold takes a lock that is free, or will be soon.
func hold(t testing.TB, c *client.Client, name string) *client.Lock {
	t.Helper()
	l, err := c.Lock(bounded(t), name)
	if err != nil {
		t.Fatalf("lock %q: %v", name, err)
	}
	return l
}

// receive waits for a result. It fails the test if none comes in time.
func receive[T any](t testing.TB, from <-chan T, what string) T {
	t.Helper()
	return receiveWithin(t, limit, from, what)
}

func receiveWithin[T any](t testing.TB, d time.Duration, from <-chan T, what string) T {
	t.Helper()
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case v := <-from:
		return v
	case <-timer.C:
		t.Fatalf("%s: nothing within %v", what, d)
		panic("unreachable")
	}
}

// timeOut calls acquire, which must wait for a lock, with a timeout, and returns its error. A busy
// machine can use up the timeout before the call has seen the holder, or be too slow to confirm it at
// the end. Then timeOut tries again, in the first case with a longer timeout.
func timeOut(t testing.TB, timeout time.Duration, acquire func(context.Context) error) error {
	for began := time.Now(); ; {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		err := acquire(ctx)
		cancel()
		seen := errors.Is(err, client.ErrLocked)
		confirmed := seen && !strings.Contains(err.Error(), "when the cluster last answered")
		if confirmed || !errors.Is(err, context.DeadlineExceeded) || timeout > limit/4 || time.Since(began) > limit/2 {
			return err
		}
		if !seen {
			timeout *= 4
		}
	}
}

// eventually polls until a condition holds. It fails the test if that takes too long.
func eventually(t testing.TB, within time.Duration, what string, holds func() bool) {
	t.Helper()
	deadline := time.Now().Add(within)
	ticker := time.NewTicker(5 * time.Millisecond)
	defer ticker.Stop()
	for !holds() {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v in vain until %s", within, what)
		}
		<-ticker.C
	}
}

// queueOf returns the claims of a lock, the oldest first.
func queueOf(t testing.TB, etcd *clientv3.Client, name string) []*mvccpb.KeyValue {
	t.Helper()
	resp, err := etcd.Get(context.Background(), queuePrefix(name), clientv3.WithPrefix(),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	if err != nil {
		t.Fatalf("read the queue of %q: %v", name, err)
	}
	return resp.Kvs
}

func queuePrefix(name string) string { return "fencelock/lock/" + name + "/@/" }

func keysOf(claims []*mvccpb.KeyValue) []string {
	list := make([]string, len(claims))
	for i, claim := range claims {
		list[i] = string(claim.Key)
	}
	return list
}

// awaitQueue waits until a lock has n claims.
func awaitQueue(t testing.TB, etcd *clientv3.Client, name string, n int) {
	t.Helper()
	var got []*mvccpb.KeyValue
	defer func() {
		if len(got) != n {
			t.Logf("the queue of %q at last: %v", name, keysOf(got))
		}
	}()
	eventually(t, limit, "the queue has the claims expected", func() bool {
		got = queueOf(t, etcd, name)
		return len(got) == n
	})
}

// revision returns the store's current revision.
func revision(t testing.TB, etcd *clientv3.Client) int64 {
	t.Helper()
	resp, err := etcd.Get(context.Background(), "any")
	if err != nil {
		t.Fatalf("read the revision: %v", err)
	}
	return resp.Header.Revision
}

func revoke(t testing.TB, etcd *clientv3.Client, s *client.Session) {
	t.Helper()
	if _, err := etcd.Revoke(context.Background(), clientv3.LeaseID(s.Lease())); err != nil {
		t.Errorf("revoke lease: %v", err)
	}
}

// mustBe checks that an error matches the wanted ones.
func mustBe(t testing.TB, what string, got error, want ...error) {
	t.Helper()
	for _, err := range want {
		if !errors.Is(got, err) {
			t.Errorf("%s: got error %v, want one that is %v", what, got, err)
		}
	}
}

func unlock(t testing.TB, h interface{ Unlock(context.Context) error }) {
	t.Helper()
	if err := h.Unlock(context.Background()); err != nil {
		t.Fatalf("unlock: %v", err)
	}
}

// result is the result of a call that acquires something.
type result[H any] struct {
	handle H
	err    error
	at     time.Time
}

// start makes such a call in a goroutine.
func start[H any](call func() (H, error)) <-chan result[H] {
	ended := make(chan result[H], 1)
	go func() {
		h, err := call()
		ended <- result[H]{h, err, time.Now()}
	}()
	return ended
}

// goCall runs a call in a goroutine, and sends its error when it returns.
func goCall(call func() error) <-chan error {
	ended := make(chan error, 1)
	go func() { ended <- call() }()
	return ended
}

// granted waits for a call that must succeed.
func granted[H any](t testing.TB, from <-chan result[H]) H {
	t.Helper()
	got := receive(t, from, "wait for the grant")
	if got.err != nil {
		t.Fatalf("wait for the grant: %v", got.err)
	}
	return got.handle
}

func second[A any, B any](_ A, b B) B { return b }

// notYet checks that a call that has to wait has not returned. This is certain only if
// something else has happened first.
func notYet[H any](t testing.TB, from <-chan result[H], what string) {
	t.Helper()
	select {
	case g := <-from:
		t.Errorf("%s: ended already, with %v, %v, want it to wait", what, g.handle, g.err)
	default:
	}
}

// must unwraps a call that has to succeed.
func must[H any](h H, err error) func(testing.TB) H {
	return func(t testing.TB) H {
		t.Helper()
		if err != nil {
			t.Fatalf("acquire: %v", err)
		}
		return h
	}
}

// addTo adds to the record that increment counts in.
func addTo(tx kv.Tx, amount int) error {
	old, err := tx.Get("n")
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(string(old))
	return tx.Put("n", []byte(strconv.Itoa(n+amount)))
}
