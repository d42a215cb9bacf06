package client_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/test/netfault"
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
			_, err := client.New(client.Config{Endpoints: endpoints, DialTimeout: timeout, Username: "u", Password: "p"})
			unreachable(t, "New with a login", err, time.Since(start), timeout+3*time.Second, endpoints)
			start = time.Now()
			c := connect(t, client.Config{Endpoints: endpoints, DialTimeout: timeout})
			if took := time.Since(start); took >= timeout {
				t.Errorf("New took %v, want it not to dial", took)
			}
			for what, call := range map[string]func(context.Context) error{
				"Lock":       func(ctx context.Context) error { return second(c.Lock(ctx, "orders")) },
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
	c := connect(t, client.Config{Endpoints: cluster.Endpoints(), DialTimeout: timeout, TTL: time.Minute})
	held := hold(t, c, "held")
	cluster.Kill(0)
	cluster.Kill(1)
	for what, call := range map[string]func(context.Context, string) (*client.Lock, error){"Lock": c.Lock, "TryLock": c.TryLock} {
		start := time.Now()
		_, err := call(t.Context(), "orders")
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
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{proxy.Addr(), cluster.Endpoint(0)}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = etcd.Close() })
	service := connect(t, client.Config{Etcd: etcd})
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
		if took := time.Since(start); took > 3*time.Second {
			t.Errorf("refused after %v, want a fraction of a second", took)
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
	c := connect(t, client.Config{Endpoints: []string{"127.0.0.1:1", "127.0.0.1:2"}, DialTimeout: time.Hour, Logger: slog.New(slog.NewTextHandler(log, nil))})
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
