package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// wantUnreachable checks that a call failed with ErrUnavailable within the bound, and that the error names the endpoints.
func wantUnreachable(t *testing.T, what string, err error, took, bound time.Duration, endpoints []string) {
	t.Helper()
	wantError(t, what, err, client.ErrUnavailable)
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
			began := time.Now()
			_, err := client.New(client.Config{Endpoints: endpoints, RequestTimeout: timeout, Username: "u", Password: "p"})
			wantUnreachable(t, "New with a login", err, time.Since(began), timeout+3*time.Second, endpoints)

			c := newClientWith(t, client.Config{Endpoints: endpoints, RequestTimeout: timeout}) // without a login, New needs no member
			if how == "refused" {
				// On a busy machine, the first call can time out before its dials have failed.
				require.Eventually(t, require.Timeout, time.Millisecond, "the client has been refused", func() bool {
					return strings.Contains(errOf(c.Inspect(t.Context(), "orders")).Error(), "connection refused")
				})
			}

			for what, call := range map[string]func(context.Context) error{
				"Lock":       func(context.Context) error { return errOf(c.Lock(within(t, 2*timeout), "orders")) },
				"TryLock":    func(ctx context.Context) error { return errOf(c.TryLock(ctx, "orders")) },
				"NewSession": func(ctx context.Context) error { return errOf(c.NewSession(ctx, 5*time.Second)) },
				"Inspect":    func(ctx context.Context) error { return errOf(c.Inspect(ctx, "orders")) },
			} {
				began := time.Now()
				err := call(t.Context())
				wantUnreachable(t, what, err, time.Since(began), timeout+3*time.Second, endpoints)
				if how == "refused" && !strings.Contains(err.Error(), "connection refused") {
					t.Errorf("%s: got %q, want it to say that the connection was refused", what, err)
				}
			}
		})
	}
}

// A majority of the members fails while a session is open. New claims fail, but a lock that is held stays valid.
func TestNoMajority(t *testing.T) {
	t.Parallel()
	cluster := testbed.Start(t, 3)
	const timeout = 2 * time.Second
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: timeout, TTL: time.Minute})
	held := mustLock(t, c, "held")

	cluster.Kill(0)
	cluster.Kill(1)
	for what, call := range map[string]func() (*client.Lock, error){
		"Lock":    func() (*client.Lock, error) { return c.Lock(within(t, timeout), "orders") },
		"TryLock": func() (*client.Lock, error) { return c.TryLock(t.Context(), "orders") },
	} {
		began := time.Now()
		_, err := call()
		wantUnreachable(t, what, err, time.Since(began), timeout+3*time.Second, cluster.Endpoints())
	}
	if err := held.Err(); err != nil {
		t.Errorf("the lock that is held: got %v, want it trusted until its deadline", err)
	}

	cluster.Restart(0, 1)
	mustUnlock(t, mustLock(t, c, "orders"))
	mustUnlock(t, held)
	awaitQueue(t, cluster.Client(t), "orders", 0)
}

// Every second request hangs, whichever member it goes to. A write that is refused does not wait for those.
func TestRefusalDoesNotWaitForAMemberThatHangs(t *testing.T) {
	t.Parallel()
	var hanging atomic.Bool
	var requests atomic.Int64
	options := grpcfault.Intercept(func(ctx context.Context, method string, req, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if hanging.Load() && requests.Add(1)%2 == 1 {
			return grpcfault.Hang(grpcfault.Request{Ctx: ctx})
		}
		return invoke(ctx, method, req, reply, conn, opts...)
	})

	cfg := client.Config{Endpoints: startMember(t).Endpoints(), DialOptions: options, RequestTimeout: require.Timeout}
	service := hedging(newClientWith(t, cfg))
	held := mustLock(t, service, "orders")
	mustUnlock(t, held)

	hanging.Store(true)
	defer hanging.Store(false)
	for range 4 {
		records, err := service.KV(held.Sequencer())
		require.NoError(t, err)
		began := time.Now()
		_, err = records.Put(t.Context(), "k", nil)
		wantError(t, "a late write", err, client.ErrNotHeld)
		// The bound is generous because, after one slow answer, a request waits for seconds before it is duplicated.
		if took := time.Since(began); took > require.Timeout/2 {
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
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1", "127.0.0.1:2"}, RequestTimeout: time.Hour, Logger: logger})

	goLock(t.Context(), c, "orders")
	got := []string{locktest.Await(t, log, "a line in the log")}
	for _, call := range []func(context.Context) error{
		func(ctx context.Context) error { return errOf(c.Lock(ctx, "orders")) },
		func(ctx context.Context) error { return errOf(c.Inspect(ctx, "orders")) },
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		err := call(ctx)
		wantError(t, "a call", err, client.ErrUnavailable, context.DeadlineExceeded)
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

// A client whose endpoints lead to two clusters reports this. It does not take locks
// sometimes in one of them and sometimes in the other.
func TestEndpointsOfTwoClusters(t *testing.T) {
	t.Parallel()
	one, other := startMember(t), startMember(t)

	// A client does not wait long for the second cluster, so on a busy machine it may use the first (see TestSecondClusterAppears).
	var err error
	eventually(t, "a new client refuses its first lock", func() bool {
		c := newClientWith(t, client.Config{Endpoints: append(one.Endpoints(), other.Endpoints()...)})
		defer c.Close()
		_, err = c.Lock(bounded(t), "orders")
		return err != nil
	})
	if !errors.Is(err, client.ErrTwoClusters) || !strings.Contains(err.Error(), "endpoints of only one cluster") {
		t.Errorf("got %v, want ErrTwoClusters and what to do", err)
	}
}

// The new cluster has the same addresses as the old one and a higher revision, so only its ID shows that it is new.
func TestNewClusterIsReportedOnce(t *testing.T) {
	t.Parallel()
	members := startMember(t)
	log, err := os.Create(t.TempDir() + "/log")
	require.NoError(t, err)
	t.Cleanup(func() { _ = log.Close() })
	c := newClientWith(t, client.Config{Endpoints: members.Endpoints(), Logger: slog.New(slog.NewTextHandler(log, nil))})
	wantReports := func(when string, want int) {
		t.Helper()
		eventually(t, "a session is opened", func() bool { return errOf(c.NewSession(bounded(t), time.Minute)) == nil })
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
	testbed.AddUser(t, members)
	wantReports("in a new cluster", 1)
	wantReports("later", 1)
}

// If the second cluster answers only later, the client loses what it holds.
func TestSecondClusterAppears(t *testing.T) {
	t.Parallel()
	one, other := startMember(t), netfault.New(t, startMember(t).Endpoint(0))
	other.Stall()
	c := newClientWith(t, client.Config{Endpoints: []string{one.Endpoint(0), other.Addr()}})
	l := mustLock(t, c, "orders")

	other.Pass()
	locktest.Await(t, l.Done(), "the end of the lock")
	wantError(t, "the lock", l.Err(), client.ErrLost)
	_, err := c.Inspect(bounded(t), "orders")
	wantError(t, "a later request", err, client.ErrTwoClusters)
}
