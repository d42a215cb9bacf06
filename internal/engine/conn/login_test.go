package conn

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// refreshAfter is the age at which a simple token is replaced.
const refreshAfter = simpleTokenLifetime * 2 / 3

// dialWithLogins returns a connection that caches and refreshes its logins, and counts those that reach a member. The
// n-th of them gets the token n, unless faults[n] fails. It must run in a synctest bubble.
func dialWithLogins(t *testing.T, faults map[int64]member) (c *Conn, sent *atomic.Int64) {
	sent = new(atomic.Int64)
	cache := newLogins(1)
	c = dialFake(t, func(ctx context.Context, reply any) error {
		n := sent.Add(1)
		if fault := faults[n]; fault != nil {
			if _, err := fault(ctx); err != nil {
				return err
			}
		}
		reply.(*pb.AuthenticateResponse).Token = fmt.Sprint(n)
		return nil
	}, cache.options()...)

	c.Etcd.Username, c.Etcd.Password = "ann", "secret"
	c.logins = cache
	c.streams.running.Go(func() { c.refreshLogins(c.streams.ctx) })
	return c, sent
}

// wantToken logs in, as etcd's client does for each stream, and checks which token it gets.
func wantToken(t *testing.T, c *Conn, when string, want int64) {
	t.Helper()
	resp, err := c.Etcd.Authenticate(within(t.Context(), t, time.Hour), "ann", "secret")
	if err != nil {
		t.Fatalf("%s: got %v, want the token %d", when, err, want)
	}
	if resp.Token != fmt.Sprint(want) {
		t.Fatalf("%s: got the token %s, want %d", when, resp.Token, want)
	}
}

func TestEveryTokenInUseIsRefreshed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, sent := dialWithLogins(t, nil)
		for n := int64(1); n <= 4; n++ {
			wantToken(t, c, "before a refresh", n)
			stream := &txnStream{cancel: func() {}}
			c.streams.mu.Lock()
			c.streams.current = stream
			c.streams.mu.Unlock()

			time.Sleep(refreshAfter)
			synctest.Wait()
			if got := sent.Load(); got != n+1 {
				t.Fatalf("when token %d is due: got %d logins, want %d", n, got, n+1)
			}
			if stream.serves(0, 0) {
				t.Errorf("the stream with token %d still serves, want it retired", n)
			}
		}
	})
}

// An idle client stops logging in. When it is used again, it does not take the expired token, and refreshes resume.
func TestRefreshesPauseWhileTheClientIsIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, sent := dialWithLogins(t, nil)
		for _, token := range []int64{1, 3, 5} {
			wantToken(t, c, "after an idle hour", token)

			time.Sleep(time.Hour)
			if got := sent.Load() - token; got != 1 {
				t.Fatalf("got %d logins in an idle hour, want 1", got)
			}
		}
	})
}

func TestRefreshIsRetriedUntilItSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fails := refuses(status.Error(codes.Internal, "the connection broke"))
		c, sent := dialWithLogins(t, map[int64]member{2: fails, 3: hangs, 4: fails})
		wantToken(t, c, "at first", 1)

		time.Sleep(refreshAfter + refreshTimeout + (1+2+4)*refreshPause*3/2)
		synctest.Wait()
		if got := sent.Load(); got != 5 {
			t.Fatalf("got %d logins, want 5: the first, three that fail, and one more", got)
		}
		wantToken(t, c, "after the retries", 5)
	})
}

func TestRefreshesSlowDownAndEndWithTheToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		faults := map[int64]member{}
		for n := range int64(1000) {
			faults[n+2] = refuses(status.Error(codes.Internal, "the connection broke"))
		}
		c, sent := dialWithLogins(t, faults)
		wantToken(t, c, "at first", 1)

		time.Sleep(time.Hour)
		if got := sent.Load() - 1; got < 5 || got > 22 {
			t.Errorf("got %d refreshes in an hour, want 5 to 22 in the 70 s for which the token was still in use", got)
		}
	})
}

// While its replacement is late, a token stays in use. Neither that use nor the failed refreshes extend its life.
func TestTokenExpiresWhileRefreshesHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := dialWithLogins(t, map[int64]member{2: hangs, 3: hangs, 4: hangs})
		for end := time.Now().Add(simpleTokenLifetime * 9 / 10); time.Now().Before(end); time.Sleep(9 * time.Second) {
			wantToken(t, c, "within its lifetime", 1)
		}
		wantToken(t, c, "at the end of its lifetime", 5)
	})
}

func TestCachedLoginNeedsTheSameCredentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wrong := refuses(rpctypes.ErrGRPCAuthFailed)
		c, _ := dialWithLogins(t, map[int64]member{2: wrong, 3: wrong})
		wantToken(t, c, "at first", 1)

		for user, password := range map[string]string{"ann": "guess", "bob": "secret"} {
			if _, err := c.Etcd.Authenticate(t.Context(), user, password); !errors.Is(err, rpctypes.ErrAuthFailed) {
				t.Errorf("%s with %q: got %v, want %v", user, password, err, rpctypes.ErrAuthFailed)
			}
		}
		wantToken(t, c, "after the refusals", 1)
	})
}

// endedStream returns its error for every message, and leaves the message as it is.
type endedStream struct {
	grpc.ClientStream
	err error
}

func (s endedStream) RecvMsg(any) error { return s.err }

func TestRefusedTokenIsForgotten(t *testing.T) {
	for where, refuse := range map[string]func(*logins, error){
		"a call": func(l *logins, err error) {
			invoke := func(context.Context, string, any, any, *grpc.ClientConn, ...grpc.CallOption) error { return err }
			_ = l.unary(context.Background(), "", nil, nil, nil, invoke)
		},
		"a new stream": func(l *logins, err error) {
			_, _ = l.stream(context.Background(), nil, nil, "", func(context.Context, *grpc.StreamDesc,
				*grpc.ClientConn, string, ...grpc.CallOption) (grpc.ClientStream, error) {
				return nil, err
			})
		},
		"an open stream": func(l *logins, err error) { _ = loginStream{endedStream{err: err}, l}.RecvMsg(nil) },
		"a watch": func(l *logins, err error) {
			_ = loginStream{endedStream{}, l}.RecvMsg(&pb.WatchResponse{Canceled: true, CancelReason: err.Error()})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := dialWithLogins(t, nil)
			wantToken(t, c, "at first", 1)

			for i, err := range []error{
				rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision, rpctypes.ErrGRPCUserEmpty,
			} {
				refuse(c.logins, err)
				wantToken(t, c, fmt.Sprintf("after %q on %s", err, where), int64(i+2))
			}
		})
	}
}

// A login gives up its slot when it fails or has hung for a second. A caller that stops waiting has none to give up.
func TestLoginReturnsItsSlot(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		first    member
		timeouts []time.Duration // There is one earlier caller for each.
		want     time.Duration
	}{
		"is refused":                   {refuses(rpctypes.ErrGRPCAuthFailed), []time.Duration{time.Minute}, 0},
		"is abandoned":                 {hangs, []time.Duration{100 * ms}, 100 * ms},
		"hangs, and a waiter gives up": {hangs, []time.Duration{time.Minute, 100 * ms}, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := dialWithLogins(t, map[int64]member{1: test.first})
			began := time.Now()
			for _, timeout := range test.timeouts {
				ctx := within(t.Context(), t, timeout)
				go func() { _, _ = c.Etcd.Authenticate(ctx, "ann", "secret") }()
				synctest.Wait()
			}

			wantToken(t, c, "behind a login that "+name, 2)
			if got := time.Since(began); got != test.want {
				t.Errorf("behind a login that %s: got a token after %v, want %v", name, got, test.want)
			}
		})
	}
}
