package conn

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/test/bufconn"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// maxDialGap is the longest time between two dials of a member that is needed.
const maxDialGap = dialSilence + maxDialPause*3/2

// The first attempt is never thrown away, and is the only one that is left afterwards.
func TestSlowAttemptToConnectIsAwaited(t *testing.T) {
	for _, delay := range []time.Duration{4 * time.Second, 12 * time.Second, 100 * time.Second} {
		for name, slowDown := range map[string]func(*fakeNetwork){
			"handshake": func(n *fakeNetwork) { n.handshake.Store(int64(delay)) },
			"name server": func(n *fakeNetwork) {
				n.beforeDial = func(ctx context.Context) error {
					wait.Sleep(ctx, delay)
					return ctx.Err()
				}
			},
		} {
			synctest.Test(t, func(t *testing.T) {
				n := new(fakeNetwork)
				slowDown(n)
				n.start(t, 1)

				began := time.Now()
				if err := n.request(t, 0); err != nil || time.Since(began) != delay {
					t.Fatalf("slow %s: got %v after %v, want an answer after %v", name, err, time.Since(began), delay)
				}
				if got, want := n.dials.Load(), 1+int64(delay/dialSilence); got > want {
					t.Errorf("a %s of %v: got %d dials, want at most %d", name, delay, got, want)
				}

				time.Sleep(time.Millisecond)
				if got := len(n.conn.sockets.Load().allSilent(time.Now())); got != 1 {
					t.Errorf("a %s of %v: got %d open connections, want 1", name, delay, got)
				}
			})
		}
	}
}

// However long a member was out of reach, it is found soon after it is back, although the old attempts never end.
func TestSilentMemberIsDialedAgainSoon(t *testing.T) {
	for _, outage := range []time.Duration{time.Second, 30 * time.Second, 10 * time.Minute} {
		for _, accepted := range []bool{false, true} { // a proxy accepts connections for a member that is gone
			synctest.Test(t, func(t *testing.T) {
				n := new(fakeNetwork)
				back := time.Now().Add(outage)
				n.beforeDial = func(ctx context.Context) error {
					if time.Now().Before(back) && accepted {
						n.forgotten.Store(n.dials.Load())
					} else if time.Now().Before(back) {
						<-ctx.Done()
					}
					return ctx.Err()
				}
				n.start(t, 1)

				if err := n.request(t, 0); err != nil || time.Since(back) > maxDialGap {
					t.Errorf("outage of %v, accepted %t: got %v after %v, want an answer within %v",
						outage, accepted, err, time.Since(back), maxDialGap)
				}
			})
		}
	}
}

func TestDialsOfASilentMemberSlowDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last, longest atomic.Int64 // nanoseconds
		began := time.Now()
		n := &fakeNetwork{beforeDial: func(ctx context.Context) error {
			now := int64(time.Since(began))
			longest.Store(max(longest.Load(), now-last.Swap(now)))
			if time.Since(began) < 90*time.Second {
				<-ctx.Done()
			}
			return ctx.Err()
		}}
		n.start(t, 1)

		require.NoError(t, n.request(t, 0))
		if got, want := time.Duration(longest.Load()), dialSilence+maxDialPause/2; got < want || got > maxDialGap {
			t.Errorf("got at most %v between two dials, want %v to %v", got, want, maxDialGap)
		}
	})
}

// An attempt that has reached the member is kept, rather than an older one whose packets have vanished.
func TestAttemptThatHasComeFurtherIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := new(fakeNetwork)
		n.handshake.Store(int64(20 * time.Second))
		n.beforeDial = func(ctx context.Context) error {
			if n.dials.Load() == 1 {
				<-ctx.Done()
			}
			return ctx.Err()
		}
		n.start(t, 1)

		began := time.Now()
		if err := n.request(t, 0); err != nil || time.Since(began) > maxDialGap+20*time.Second {
			t.Errorf("got %v after %v, want the answer to the second attempt", err, time.Since(began))
		}
	})
}

func TestSilentDialIsReportedWhileItGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &fakeNetwork{beforeDial: func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}}
		n.start(t, 1)

		if err := n.renew(t); err == nil || !strings.Contains(n.conn.Unavailable().Error(), "dial tcp a:1: i/o timeout") {
			t.Errorf("got %v and %q, want a dial that has timed out", err, n.conn.Unavailable())
		}
	})
}

// A machine that comes back refuses connections until its member has started. An old attempt must not delay the dials.
func TestRefusalsAreRetriedBesideASilentAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := new(fakeNetwork)
		started := time.Now().Add(time.Minute)
		n.beforeDial = func(ctx context.Context) error {
			if n.dials.Load() == 1 {
				<-ctx.Done()
			}
			if time.Now().Before(started) {
				return syscall.ECONNREFUSED
			}
			return nil
		}
		n.start(t, 1)

		if err := n.request(t, 0); err != nil || time.Since(started) > 2400*time.Millisecond {
			t.Errorf("got %v after %v, want an answer within 2.4 s", err, time.Since(started))
		}
	})
}

// A proxy's name can have several addresses, of which the first may be out of reach.
func TestNextAddressIsTriedSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener := bufconn.Listen(1 << 16)
		server := grpc.NewServer()
		go server.Serve(listener)
		defer server.Stop()

		var dials atomic.Int64
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			dials.Add(1)
			if address == "silent" {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return listener.DialContext(ctx)
		}
		proxy := manual.NewBuilderWithScheme("proxy")
		proxy.InitialState(resolver.State{Endpoints: []resolver.Endpoint{{Addresses: []resolver.Address{{Addr: "silent"}, {Addr: "up"}}}}})
		options := append(new(Conn).dialOptions(),
			grpc.WithResolvers(proxy), grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
		cc := require.Must(grpc.NewClient("proxy:///", options...))(t)
		defer cc.Close()

		cc.Connect()
		time.Sleep(nextAddressDelay)
		synctest.Wait()
		if got := cc.GetState(); got != connectivity.Ready || dials.Load() != 2 {
			t.Errorf("got %v after %d dials, want READY after 2", got, dials.Load())
		}
	})
}

// stallingConn delivers its first byte at once, and the rest after a delay, like a TLS handshake with a slow last step.
type stallingConn struct {
	net.Conn
	delay time.Duration
	reads int
}

func (c *stallingConn) Read(b []byte) (int, error) {
	c.reads++
	switch c.reads {
	case 1:
		b = b[:1]
	case 2:
		time.Sleep(c.delay)
	}
	return c.Conn.Read(b)
}

// If the first answer to each new attempt ended the older one, no handshake would ever finish.
func TestHandshakeThatStallsHalfwayIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 30 * time.Second
		listener := bufconn.Listen(1 << 16)
		server := grpc.NewServer()
		go server.Serve(listener)
		defer time.Sleep(delay) // for the attempts that were dropped
		defer server.Stop()

		dial := func(ctx context.Context, _ string) (net.Conn, error) {
			conn, err := listener.DialContext(ctx)
			return &stallingConn{Conn: conn, delay: delay}, err
		}
		options := append(new(Conn).dialOptions(), grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
		cc := require.Must(grpc.NewClient("passthrough:///member", options...))(t)
		defer cc.Close()

		cc.Connect()
		time.Sleep(delay)
		synctest.Wait()
		if got := cc.GetState(); got != connectivity.Ready {
			t.Errorf("got %v when the first handshake was due to end, want READY", got)
		}
	})
}
