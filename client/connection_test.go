package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// unreachable checks that err comes in time and says what could not be reached.
func unreachable(t *testing.T, what string, err error, took, bound time.Duration, endpoints []string) {
	t.Helper()
	mustBe(t, what, err, client.ErrUnavailable)
	if took > bound {
		t.Errorf("%s took %v, want at most %v", what, took, bound)
	}
	for _, endpoint := range endpoints {
		if err != nil && !strings.Contains(err.Error(), endpoint) {
			t.Errorf("%s: got %q, want it to name %s", what, err, endpoint)
		}
	}
}

func TestNoClusterReachable(t *testing.T) {
	t.Parallel()
	const timeout = 500 * time.Millisecond
	hole := netfault.New(t, "127.0.0.1:1")
	hole.Stall()
	for how, endpoints := range map[string][]string{
		"refused": {"127.0.0.1:1", "127.0.0.1:2"},
		"silent":  {hole.Addr()},
	} {
		t.Run(how, func(t *testing.T) {
			start := time.Now()
			_, err := client.New(client.Config{Endpoints: endpoints, RequestTimeout: timeout, Username: "u", Password: "p"})
			unreachable(t, "New with a login", err, time.Since(start), timeout+3*time.Second, endpoints)
			c := connect(t, client.Config{Endpoints: endpoints, RequestTimeout: timeout}) // it would fail if it waited for a member
			for what, call := range map[string]func(context.Context) error{
				"Lock":       func(context.Context) error { return second(c.Lock(within(t, 2*timeout), "orders")) },
				"TryLock":    func(ctx context.Context) error { return second(c.TryLock(ctx, "orders")) },
				"NewSession": func(ctx context.Context) error { return second(c.NewSession(ctx, 5*time.Second)) },
				"Inspect":    func(ctx context.Context) error { return second(c.Inspect(ctx, "orders")) },
			} {
				start := time.Now()
				err := call(t.Context())
				unreachable(t, what, err, time.Since(start), timeout+3*time.Second, endpoints)
				if how == "refused" && !strings.Contains(err.Error(), "connection refused") {
					t.Errorf("%s: got %q, want it to say that the connection was refused", what, err)
				}
			}
		})
	}
}

// The majority fails while there is a session. A new claim cannot be put.
func TestNoMajority(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	const timeout = 2 * time.Second
	c := connect(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: timeout, TTL: time.Minute})
	held := hold(t, c, "held")
	cluster.Kill(0)
	cluster.Kill(1)
	for what, call := range map[string]func() (*client.Lock, error){
		"Lock":    func() (*client.Lock, error) { return c.Lock(within(t, timeout), "orders") },
		"TryLock": func() (*client.Lock, error) { return c.TryLock(t.Context(), "orders") },
	} {
		start := time.Now()
		_, err := call()
		unreachable(t, what, err, time.Since(start), timeout+3*time.Second, cluster.Endpoints())
	}
	if err := held.Err(); err != nil {
		t.Errorf("the lock that is held: got %v, want it trusted until its deadline", err)
	}
	cluster.Restart(0, 1)
	unlock(t, hold(t, c, "orders"))
	unlock(t, held)
	awaitQueue(t, cluster.Client(t), "orders", 0)
}

// One of two endpoints hangs, and the etcd client sends every second request there. A write
// that is refused does not wait for it.
func TestRefusalDoesNotWaitForAMemberThatHangs(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	proxy := netfault.New(t, cluster.Endpoint(0))
	etcd := dial(t, []string{proxy.Addr(), cluster.Endpoint(0)})
	service := connect(t, client.Config{Etcd: etcd, RequestTimeout: limit})
	held := hold(t, service, "orders")
	unlock(t, held)
	eventually(t, limit, "a request has gone through the proxy", func() bool {
		revision(t, etcd)
		return proxy.BytesDown() > 200
	})
	proxy.Stall()
	for range 4 {
		records, err := service.KV(held.Sequencer())
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		_, err = records.Put(t.Context(), "k", nil)
		mustBe(t, "a late write", err, client.ErrNotHeld)
		if took := time.Since(start); took > limit/2 { // after one slow answer, each request waits for seconds before it is duplicated
			t.Errorf("refused after %v, want it not to wait for its RequestTimeout", took)
		}
	}
}

// lines receives what a logger writes.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

// A refusal by every endpoint is logged at once, and callers see it however early they
// give up.
func TestRefusedConnectionsAreReportedAtOnce(t *testing.T) {
	t.Parallel()
	log := make(lines, 10)
	logger := slog.New(slog.NewTextHandler(log, nil))
	c := connect(t, client.Config{Endpoints: []string{"127.0.0.1:1", "127.0.0.1:2"}, RequestTimeout: time.Hour, Logger: logger})
	goLock(t.Context(), c, "orders")
	got := []string{receive(t, log, "a line in the log")}
	for _, call := range []func(context.Context) error{
		func(ctx context.Context) error { return second(c.Lock(ctx, "orders")) },
		func(ctx context.Context) error { return second(c.Inspect(ctx, "orders")) },
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		err := call(ctx)
		mustBe(t, "a call", err, client.ErrUnavailable, context.DeadlineExceeded)
		got = append(got, fmt.Sprint(err))
	}
	for _, text := range got {
		if !strings.Contains(text, "connection refused") {
			t.Errorf("got %q, want it to say that the connection was refused", text)
		}
	}
	if len(log) > 0 {
		t.Errorf("got %q, want only one line in the log", <-log)
	}
}

// A learner among the endpoints refuses nearly everything, but callers do not notice it:
// requests go to another member, and streams are opened again.
func TestLearnerAmongEndpoints(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	learner := members.AddLearner()
	c := connect(t, client.Config{Endpoints: []string{members.Endpoint(learner), members.Endpoint(0)}, TTL: 6 * time.Second})
	ctx := bounded(t)
	held := hold(t, c, "kept")
	for first := held.Deadline(); held.Deadline().Before(first.Add(time.Second)); { // until the session was renewed
		if err := useOnce(ctx, c); err != nil {
			t.Fatal(err)
		}
	}
	first := hold(t, c, "queue")
	other := session(t, c, 6*time.Second)
	waiting := waitFor(t, members.Client(t), other, "queue", 2) // with watches, which are streams
	unlock(t, first)
	unlock(t, granted(t, waiting))
	if err := held.Err(); err != nil {
		t.Errorf("the lock that was held all the while: %v", err)
	}
	unlock(t, held)
}

func useOnce(ctx context.Context, c *client.Client) error {
	return c.Do(ctx, "often", func(ctx context.Context, l *client.Lock) error {
		if _, err := l.KV().Put(ctx, "k", []byte("v")); err != nil {
			return err
		}
		if _, err := l.KV().Get(ctx, "k"); err != nil {
			return err
		}
		if err := c.Check(ctx, l.Sequencer()); err != nil {
			return err
		}
		_, err := c.Inspect(ctx, "often")
		return err
	})
}

// If there is only a learner to ask, the error says so, and soon.
func TestOnlyALearner(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	learner := members.AddLearner()
	c := connect(t, client.Config{Endpoints: []string{members.Endpoint(learner)}})
	began := time.Now()
	_, err := c.TryLock(bounded(t), "a")
	mustBe(t, "try to lock", err, client.ErrUnavailable)
	if took := time.Since(began); took > 10*time.Second || !strings.Contains(err.Error(), "only a learner answered") {
		t.Errorf("after %v: %v; want to read soon that only a learner answered", took, err)
	}
}

// A client whose endpoints lead to two clusters reports this. It does not take locks
// sometimes in one of them and sometimes in the other.
func TestEndpointsOfTwoClusters(t *testing.T) {
	t.Parallel()
	one, other := oneMember(t), oneMember(t)

	// A client does not wait long for the second cluster, so in a stall it may use the first (see TestSecondClusterAppears).
	var err error
	eventually(t, limit, "a new client refuses its first lock", func() bool {
		c := connect(t, client.Config{Endpoints: append(one.Endpoints(), other.Endpoints()...)})
		defer c.Close()
		_, err = c.Lock(bounded(t), "orders")
		return err != nil
	})
	if !errors.Is(err, client.ErrTwoClusters) || !strings.Contains(err.Error(), "endpoints of only one cluster") {
		t.Errorf("got %v, want ErrTwoClusters and what to do", err)
	}
}

// The new cluster has the old one's addresses and a higher revision, so only its ID tells.
func TestNewClusterIsReportedOnce(t *testing.T) {
	t.Parallel()
	members := oneMember(t)
	log, err := os.Create(t.TempDir() + "/log")
	require.NoError(t, err)
	t.Cleanup(func() { _ = log.Close() })
	c := connect(t, client.Config{Endpoints: members.Endpoints(), Logger: slog.New(slog.NewTextHandler(log, nil))})
	wantReports := func(when string, want int) {
		t.Helper()
		eventually(t, limit, "a session is opened", func() bool { return second(c.NewSession(bounded(t), time.Minute)) == nil })
		if text := require.File(t, log.Name()); strings.Count(text, "the cluster has been replaced") != want {
			t.Errorf("%s: got the log %q, want %d reports of a new cluster", when, text, want)
		}
	}
	wantReports("at first", 0)
	members.Kill(0)
	members.Restart(0)
	wantReports("after a restart", 0)
	members.Kill(0)
	require.NoError(t, os.RemoveAll(members.Config(0).DataDir))
	members.Restart(0)
	wantReports("in a new cluster", 1)
	wantReports("later", 1)
}

// If the second cluster answers only later, the client loses what it holds.
func TestSecondClusterAppears(t *testing.T) {
	t.Parallel()
	one, other := oneMember(t), netfault.New(t, oneMember(t).Endpoint(0))
	other.Stall()
	c := connect(t, client.Config{Endpoints: []string{one.Endpoint(0), other.Addr()}})
	l := hold(t, c, "orders")
	other.Pass()
	receive(t, l.Done(), "the end of the lock")
	mustBe(t, "the lock", l.Err(), client.ErrLost)
	_, err := c.Inspect(bounded(t), "orders")
	mustBe(t, "a later request", err, client.ErrTwoClusters)
}
