package conn

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// renewalTime is how long a renewal may take at the default TTL.
const renewalTime = 8500 * time.Millisecond

// fakeNetwork connects a client to gRPC servers in a synctest bubble.
type fakeNetwork struct {
	conn *Conn

	dials     atomic.Int64
	probes    atomic.Int64
	forgotten atomic.Int64 // the connections up to this number carry nothing
	hung      atomic.Value // the address whose connections carry nothing, even new ones
	latency   atomic.Int64 // nanoseconds that a member takes to answer anything but a probe

	handshake    atomic.Int64 // nanoseconds until a new connection brings its first byte
	stoppedUntil atomic.Int64 // Unix nanoseconds; until then, the members' answers are held back
	beforeDial   func(context.Context) error
}

// fakeLink is the client's end of a connection in a fakeNetwork.
type fakeLink struct {
	net.Conn
	dead      func() bool
	heldUntil func() time.Time
	open      context.Context
	close     context.CancelFunc
}

func (l fakeLink) Read(b []byte) (int, error) {
	for {
		n, err := l.Conn.Read(b)
		if held := time.Until(l.heldUntil()); held > 0 && !wait.Sleep(l.open, held) {
			return 0, net.ErrClosed
		}
		if err != nil || !l.dead() {
			return n, err
		}
	}
}

func (l fakeLink) Close() error {
	l.close()
	return l.Conn.Close()
}

// newFakeNetwork returns a network whose client is connected to all members.
func newFakeNetwork(t *testing.T, members int) *fakeNetwork {
	n := new(fakeNetwork)
	n.start(t, members)
	time.Sleep(time.Millisecond)
	require.NoError(t, n.renew(t))
	return n
}

// start starts the members, and lets the client begin to dial them.
func (n *fakeNetwork) start(t *testing.T, members int) {
	listener := bufconn.Listen(1 << 16)
	allowPings := grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second})
	sendNoPings := grpc.StaticStreamWindowSize(64 << 10) // as members do
	server := grpc.NewServer(grpc.UnknownServiceHandler(n.serve), allowPings, sendNoPings)
	go server.Serve(listener)
	t.Cleanup(server.Stop)

	dial := func(ctx context.Context, address string) (net.Conn, error) {
		number := n.dials.Add(1)
		if n.beforeDial != nil {
			if err := n.beforeDial(ctx); err != nil {
				return nil, err
			}
		}

		conn, err := listener.DialContext(ctx)
		link := fakeLink{Conn: conn, dead: func() bool { return number <= n.forgotten.Load() || n.hung.Load() == address }}
		firstByte := time.Now().UnixNano() + n.handshake.Load()
		link.heldUntil = func() time.Time { return time.Unix(0, max(firstByte, n.stoppedUntil.Load())) }
		link.open, link.close = context.WithCancel(context.Background())
		return link, err
	}
	endpoints := []string{"a:1", "b:1", "c:1", "d:1", "e:1"}[:members]
	n.conn = &Conn{config: Config{Endpoints: endpoints}, gosched: func() {}, budget: newHedgeBudget()}
	settings := require.Must(n.conn.etcdConfig())(t)
	settings.DialOptions = append(settings.DialOptions, grpc.WithContextDialer(dial))
	n.conn.Etcd = require.Must(clientv3.New(settings))(t)
	t.Cleanup(func() { n.conn.Etcd.Close() })

	n.conn.Etcd.ActiveConnection().Connect()
}

func (n *fakeNetwork) serve(_ any, stream grpc.ServerStream) error {
	if method, _ := grpc.MethodFromServerStream(stream); method == pb.Maintenance_Status_FullMethodName {
		n.probes.Add(1)
	} else {
		wait.Sleep(stream.Context(), time.Duration(n.latency.Load()))
	}
	return stream.SendMsg(&pb.StatusResponse{}) // an empty message is valid for every method
}

// request sends one request without duplicates or a deadline to the n-th member, as a watch does.
func (n *fakeNetwork) request(t *testing.T, member int64) error {
	ctx := n.conn.attempt(t.Context(), member, 0)
	return n.conn.Etcd.ActiveConnection().Invoke(ctx, "/test/Request", &pb.RangeRequest{}, &pb.RangeResponse{}, grpc.WaitForReady(true))
}

// renew sends a request as a session sends its renewals.
func (n *fakeNetwork) renew(t *testing.T) error {
	send := func(ctx context.Context) (*pb.RangeResponse, error) {
		return pb.NewKVClient(n.conn.Etcd.ActiveConnection()).Range(ctx, &pb.RangeRequest{}, grpc.WaitForReady(true))
	}
	_, err := Hedge(within(t.Context(), t, renewalTime), n.conn, Policy{Renewal: true, HedgeBeforeDeadline: 3 * time.Second}, send)
	return err
}

// A supervised command is stopped before its session's deadline, so the renewal must be answered by then.
func TestHalfOpenConnectionsAreReplacedBeforeTheGrace(t *testing.T) {
	for _, grace := range []time.Duration{3 * time.Second, 5 * time.Second} { // the default, and the most at that TTL
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNetwork(t, 3)
			n.conn.SetGrace(grace)
			time.Sleep(time.Millisecond)
			n.forgotten.Store(n.dials.Load())

			began := time.Now()
			err := n.renew(t)
			if took := time.Since(began); err != nil || took >= renewalTime-grace {
				t.Errorf("grace of %v: got %v after %v, want an answer within %v", grace, err, took, renewalTime-grace)
			}
		})
	}
}

// When gRPC gives up on a connection depends on how long it has been idle. The renewal must succeed in every case.
func TestRenewalReplacesHalfOpenConnections(t *testing.T) {
	for _, c := range []struct {
		members int
		hung    string
	}{{1, ""}, {3, ""}, {5, ""}, {3, "b:1"}, {3, "c:1"}, {5, "b:1"}} {
		for idle := time.Duration(0); idle < 12*time.Second; idle += 2500 * time.Millisecond {
			synctest.Test(t, func(t *testing.T) {
				n := newFakeNetwork(t, c.members)
				n.hung.Store(c.hung)

				for fault := range 2 {
					time.Sleep(idle + time.Millisecond)
					n.forgotten.Store(n.dials.Load())
					if err := n.renew(t); err != nil {
						t.Fatalf("%+v, idle for %v, fault %d: got %v, want an answer", c, idle, fault, err)
					}
				}
			})
		}
	}
}

func TestSlowMembersGetNoNewConnections(t *testing.T) {
	for name, c := range map[string]struct {
		idle   time.Duration
		probes int64
	}{
		"the members have acknowledged a ping": {time.Minute, 0},
		"no ping was due":                      {0, 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNetwork(t, 3)
			time.Sleep(c.idle)

			n.latency.Store(int64(renewalTime - time.Millisecond))
			require.NoError(t, n.renew(t))
			if dials, probes := n.dials.Load()-3, n.probes.Load(); dials != 0 || probes != c.probes {
				t.Errorf("%s: got %d dials and %d probes, want 0 and %d", name, dials, probes, c.probes)
			}
		})
	}
}

// However many renewals wait for a member that is completely silent, the client dials it at most once.
func TestSilentMemberGetsOneNewConnection(t *testing.T) {
	for latency, want := range map[time.Duration]int64{0: 1, 2 * time.Second: 0} {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNetwork(t, 1)
			n.latency.Store(int64(latency))
			require.NoError(t, n.renew(t))

			n.hung.Store("a:1")
			atOnce(10, func() { _ = n.renew(t) })
			if got := n.dials.Load() - 1; got != want {
				t.Errorf("after an answer that took %v: got %d dials, want %d", latency, got, want)
			}
		})
	}
}

// A check that closes nothing must not keep the next one from running, at whichever step it has stopped.
func TestHalfOpenCheckRunsAgain(t *testing.T) {
	for name, interfere := range map[string]func(n *fakeNetwork, cancel func()){
		"an answer has arrived":   func(n *fakeNetwork, _ func()) { n.conn.probeOpenConnections(context.Background()) },
		"the probe is answered":   func(*fakeNetwork, func()) {},
		"the renewal has ended":   func(_ *fakeNetwork, cancel func()) { cancel() },
		"no new connection works": func(n *fakeNetwork, _ func()) { n.hung.Store("a:1") },
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNetwork(t, 1)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			mark := func() time.Time {
				time.Sleep(time.Millisecond)
				defer time.Sleep(time.Millisecond)
				return time.Now()
			}
			open := func() int { return len(n.conn.sockets.Load().allSilent(mark())) }

			since := mark()
			interfere(n, cancel)
			n.conn.closeIfHalfOpen(ctx, since)
			if got := open(); got != 1 {
				t.Fatalf("%s: got %d open connections, want 1", name, got)
			}

			n.hung.Store("")
			n.forgotten.Store(n.dials.Load())
			n.conn.closeIfHalfOpen(t.Context(), mark())
			synctest.Wait()
			if !n.conn.probeOpenConnections(t.Context()) {
				t.Errorf("%s: got no answer after the next check, want a new connection", name)
			}
		})
	}
}

// Members that were stopped find their clients still connected, and have to answer few new handshakes.
func TestStoppedMembersKeepTheirConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNetwork(t, 3)
		for range 2 {
			time.Sleep(time.Minute)
			before := n.dials.Load()
			n.stoppedUntil.Store(time.Now().Add(time.Minute).UnixNano())

			var member atomic.Int64
			atOnce(3, func() {
				if err := n.request(t, member.Add(1)); err != nil {
					t.Errorf("got %v, want the late answer", err)
				}
			})
			if got := n.dials.Load() - before; got > 13 {
				t.Errorf("got %d dials in a minute, want at most 13", got)
			}
		}
	})
}

// A client that renews nothing still gives up a silent connection after pingTimeout, if another one or a new one works.
func TestLatePingEndsAConnectionThatIsAloneSilent(t *testing.T) {
	hang := func(n *fakeNetwork) { n.hung.Store("a:1") }
	forget := func(n *fakeNetwork) { n.forgotten.Store(n.dials.Load()) }
	for _, c := range []struct {
		name    string
		members int
		fault   func(*fakeNetwork)
	}{{"its member hangs", 3, hang}, {"it is forgotten", 1, forget}, {"all are forgotten", 3, forget}} {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNetwork(t, c.members)
			for range 2 {
				n.hung.Store("")
				time.Sleep(time.Minute)
				c.fault(n)

				began := time.Now()
				if err := n.request(t, 0); !Transient(err) || time.Since(began) != pingTimeout {
					t.Errorf("%s: got %v after %v, want a closed connection after %v", c.name, err, time.Since(began), pingTimeout)
				}
			}
		})
	}
}

// While nothing works, the checks go on, and replace the connection soon after new ones work again.
func TestLatePingIsCheckedUntilANewConnectionWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNetwork(t, 1)
		time.Sleep(time.Minute)
		n.hung.Store("a:1")
		time.AfterFunc(time.Minute, func() {
			n.forgotten.Store(n.dials.Load())
			n.hung.Store("")
		})

		began := time.Now()
		err := n.request(t, 0)
		if after := time.Since(began) - time.Minute; !Transient(err) || after < 0 || after > 7*time.Second {
			t.Errorf("got %v, %v after the outage; want a closed connection within 7 s", err, after)
		}
	})
}

// A connection to a single member, as maintenance uses, has nothing to be compared with.
func TestLatePingEndsADirectConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNetwork(t, 1)
		direct := require.Must(n.conn.Etcd.Dial("a:1"))(t)
		defer direct.Close()
		require.Must(clusterID(t.Context(), direct))(t)
		time.Sleep(time.Minute)
		n.hung.Store("a:1")

		began := time.Now()
		if _, err := clusterID(t.Context(), direct); !Transient(err) || time.Since(began) != pingTimeout {
			t.Errorf("got %v after %v, want a closed connection after %v", err, time.Since(began), pingTimeout)
		}
	})
}
