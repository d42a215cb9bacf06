package conn

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// newConn returns a connection, which hedges only if it has several endpoints.
func newConn(t *testing.T, cfg Config) *Conn {
	t.Helper()
	cfg.Timeout = time.Minute
	c, err := Dial(cfg)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	c.SetHedging(len(cfg.Endpoints) > 1)
	return c
}

// currentStream returns the stream that was opened last, or nil.
func (c *Conn) currentStream() *txnStream {
	c.streams.mu.Lock()
	defer c.streams.mu.Unlock()
	return c.streams.current
}

// carried returns how many requests have been sent on the stream.
func (s *txnStream) carried() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastID
}

// awaitStream sends reads until all endpoints are connected and the current stream has carried a request.
func awaitStream(t *testing.T, c *Conn) (s *txnStream) {
	t.Helper()
	require.Eventually(t, time.Minute, time.Millisecond, "a request goes on the stream", func() bool {
		require.NoError(t, c.CheckRead(t.Context()))
		s = c.currentStream()
		return s.carried() > 0 && s.serves(c.Generation(), int64(len(c.config.Endpoints)))
	})
	return s
}

func putOf(key, value string) Txn { return Txn{Then: []clientv3.Op{clientv3.OpPut(key, value)}} }

// A duplicate of a short transaction is sent as a unary call, which must contain the same transaction.
func TestShortTxnIsTheSameAsItsCall(t *testing.T) {
	for _, token := range []int64{0, 9} {
		short := &txnstream.ShortTxn{
			Lease: 5, Seal: "a/@seal/5/0", SealRevision: 7, SealValue: "name",
			Claim: "a/@/5-1", Token: token, Value: "{}",
		}
		var kv recordingKV
		_, err := Txn{Short: short}.call(t.Context(), clientv3.NewKVFromKVClient(&kv, nil))
		if err != nil || !proto.Equal(kv.txn, short.Txn()) {
			t.Errorf("token %d: got %v, %v; want %v", token, kv.txn, err, short.Txn())
		}
	}
}

// The stream uses the client's own login. A request for a gateway's caller must not inherit it.
func TestCallersLoginKeepsARequestOffTheStream(t *testing.T) {
	t.Parallel()
	c := newConn(t, Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	s := awaitStream(t, c)
	before := s.carried()

	_, err := c.Write(outgoing.WithCaller(t.Context(), outgoing.Caller{Token: "of a caller"}), "put", putOf("key", ""))
	require.NoError(t, err)
	if got := s.carried() - before; got > 0 {
		t.Errorf("got %d requests on the stream, want none", got)
	}
}

// futureStream gives every request a form that no member knows yet, as a client of a later version might.
type futureStream struct{ grpc.ClientStream }

func (s futureStream) SendMsg(m any) error {
	message := m.(*wrapperspb.BytesValue).Value
	_, idLength := protowire.ConsumeVarint(message)
	message[idLength+1] = 99 // the form follows the ID and the class
	return s.ClientStream.SendMsg(m)
}

// A member refuses only the request whose form it does not know.
func TestUnknownFormIsRefused(t *testing.T) {
	t.Parallel()
	c := newConn(t, Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	s := awaitStream(t, c)
	s.mu.Lock()
	original := s.stream
	s.stream = futureStream{original}
	s.mu.Unlock()

	if _, err := s.roundTrip(t.Context(), putOf("key", "").request()); !errors.Is(err, txnstream.ErrUnknownForm) {
		t.Fatalf("got %v, want %v", err, txnstream.ErrUnknownForm)
	}

	s.mu.Lock()
	s.stream = original
	s.mu.Unlock()
	if _, err := s.roundTrip(t.Context(), putOf("key", "").request()); err != nil {
		t.Errorf("a known form on the same stream: got %v, want an answer", err)
	}
}

// A write whose login is refused on the stream is applied once, with a new login, and the next stream has that login.
func TestStreamIsReplacedWhenItsLoginEnds(t *testing.T) {
	t.Parallel()
	one := clustertest.Start(t, 1)
	etcd, ctx := one.Client(t), t.Context()
	do := func(_ any, err error) { require.NoError(t, err) }
	do(etcd.UserAdd(ctx, "root", "secret"))
	do(etcd.UserGrantRole(ctx, "root", "root"))
	do(etcd.AuthEnable(ctx))

	c := newConn(t, Config{Endpoints: one.Endpoints(), Username: "root", Password: "secret"})
	old := awaitStream(t, c)
	before := old.carried()

	do(c.Etcd.UserChangePassword(ctx, "root", "secret")) // this ends all logins
	resp, err := c.Write(ctx, "put", putOf("key", ""))
	if err != nil || !resp.Succeeded || old.carried() != before+1 {
		t.Fatalf("got %v, %v, and %d requests on the stream; want success after one", resp, err, old.carried()-before)
	}

	next := awaitStream(t, c)
	if _, err := next.roundTrip(ctx, putOf("key", "").request()); err != nil || next == old {
		t.Errorf("got %v, and the same stream: %t; want an answer on a new one", err, next == old)
	}
}

// However much is sent to a member that hangs, no sender blocks, and requests go on to the next member.
func TestHungMemberBlocksNoSender(t *testing.T) {
	t.Parallel()
	member := clustertest.Start(t, 1).Endpoint(0)
	hung, other := netfault.New(t, member), netfault.New(t, member)
	c := newConn(t, Config{Endpoints: []string{hung.Addr(), other.Addr()}})
	s := awaitStream(t, c)

	// The generation does not reveal the stream's member, because the stream may have opened before the second endpoint connected.
	if to, _ := peer.FromContext(s.stream.Context()); to.Addr.String() == other.Addr() {
		hung = other
	}
	hung.Stall()

	waiting := make(chan []<-chan txnstream.Response, 1)
	go func() {
		var all []<-chan txnstream.Response
		for range txnstream.MaxUnanswered {
			if _, answer, err := s.send(putOf("key", strings.Repeat("x", 4<<10)).request()); err == nil {
				all = append(all, answer)
			}
		}
		waiting <- all
	}()
	const timeout = 8 * time.Second // after about 13 s, gRPC drops the connection, which frees any sender
	require.Eventually(t, timeout, time.Millisecond, "all senders have returned", func() bool { return len(waiting) > 0 })

	_, err := c.Write(t.Context(), "put", putOf("key", ""))
	require.NoError(t, err)

	hung.Reset()
	sent := <-waiting
	if len(sent) == 0 {
		t.Fatal("got no request on the stream, want as many as fit")
	}
	for _, answer := range sent {
		if err := (<-answer).Err; !errors.Is(err, errStreamEnded) || Certain(err) {
			t.Errorf("a request whose stream has ended: got %v, want an unknown outcome", err)
		}
	}
}

// An answer on a stream may be as large as the answer to a unary call, although gRPC accepts only 4 MiB by default.
func TestLargeAnswerOnAStream(t *testing.T) {
	t.Parallel()
	c := newConn(t, Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	_, err := c.Etcd.Put(t.Context(), "large", strings.Repeat("x", 1<<20))
	require.NoError(t, err)

	reads := Txn{Then: slices.Repeat([]clientv3.Op{clientv3.OpGet("large")}, 5)}
	_, err = awaitStream(t, c).roundTrip(t.Context(), reads.request())
	require.NoError(t, err)
}

// silentStream takes requests, and never answers.
type silentStream struct{ grpc.ClientStream }

func (silentStream) SendMsg(any) error { return nil }

// A renewal must not wait behind a large answer, which only a transaction in the full form can have.
func TestRenewalAvoidsLargeAnswers(t *testing.T) {
	s := &txnStream{stream: silentStream{}, cancel: func() {}, waiting: map[uint64]streamWaiter{}}
	for _, before := range []struct {
		txn  Txn
		want error
	}{{Txn{Short: &txnstream.ShortTxn{}}, nil}, {putOf("key", ""), ErrUseUnary}} {
		_, _, err := s.send(before.txn.request())
		require.NoError(t, err)
		if _, _, err := s.send(txnstream.Request{Renewal: &pb.LeaseKeepAliveRequest{ID: 1}}); !errors.Is(err, before.want) {
			t.Errorf("a renewal behind %+v: got %v, want %v", before.txn, err, before.want)
		}
	}
}

func TestIdleStreamIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		s := &txnStream{stream: silentStream{}, cancel: cancel, waiting: map[uint64]streamWaiter{}}
		defer s.retireWhenIdle()()

		for range 10 {
			time.Sleep(streamIdleTime - time.Millisecond)
			id, _, err := s.send(Txn{}.request())
			require.NoError(t, err)
			s.forget(id)
		}

		if !wait.For(ctx.Done(), 2*streamIdleTime) {
			t.Errorf("the stream is open after %v without a request, want it closed", 2*streamIdleTime)
		}
	})
}

// A plain etcd refuses the stream. The client falls back to unary calls, and does not ask for a stream on every request.
func TestPlainEtcdGetsCalls(t *testing.T) {
	t.Parallel()
	cfg := embed.NewConfig()
	cfg.Dir = t.TempDir()
	cfg.UnsafeNoFsync = true
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.EnableGRPCGateway = false
	etcd, err := embed.StartEtcd(cfg)
	require.NoError(t, err)
	t.Cleanup(etcd.Close)
	<-etcd.Server.ReadyNotify()

	c := newConn(t, Config{Endpoints: []string{etcd.Clients[0].Addr().String()}})
	streams := map[*txnStream]bool{}
	const writes = 30
	for range writes {
		_, err := c.Write(t.Context(), "claim", Txn{Short: &txnstream.ShortTxn{Seal: "a/@seal/1/0", Claim: "a/@/1-0"}})
		require.NoError(t, err)
		streams[c.currentStream()] = true
		if got := c.currentStream().carried(); got > 0 {
			t.Fatalf("got %d requests on a stream, want none", got)
		}
	}

	if len(streams) != 1 {
		t.Errorf("the client has asked for %d streams during %d writes, want 1", len(streams), writes)
	}
}

// As members connect and disconnect, the stream and unary calls can end up at different members. A renewal reveals this.
func TestStreamToAnUnexpectedMemberIsReplaced(t *testing.T) {
	t.Parallel()
	c := newConn(t, Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	s := awaitStream(t, c)
	attempt := c.attempt(t.Context(), c.Generation(), 0)

	for _, answer := range []struct {
		header *pb.ResponseHeader
		stays  bool
	}{
		{&pb.ResponseHeader{MemberId: 1, RaftTerm: 1}, true},
		{&pb.ResponseHeader{MemberId: 1, RaftTerm: 2}, true},
		{&pb.ResponseHeader{MemberId: 2, RaftTerm: 2}, false},
	} {
		c.NoteMember(attempt, answer.header)
		if got := c.streamFor(attempt) == s; got != answer.stays {
			t.Errorf("after an answer with %v: the stream stays: got %t, want %t", answer.header, got, answer.stays)
		}
	}
}

// A busy client needs no unary calls while it replaces a stream: it uses the old stream until the member has accepted the new one.
func TestStreamNearItsByteLimitStandsIn(t *testing.T) {
	t.Parallel()
	proxy := netfault.New(t, clustertest.Start(t, 1).Endpoint(0))
	c := newConn(t, Config{Endpoints: []string{proxy.Addr()}})
	old := awaitStream(t, c)
	old.mu.Lock()
	old.sentBytes = replaceAfter + 1
	old.mu.Unlock()

	proxy.Stall()
	for range 2 {
		if got := c.streamFor(c.attempt(t.Context(), c.Generation(), 0)); got != old || c.currentStream() == old {
			t.Fatalf("got the old stream: %t, and a successor: %t; want both", got == old, c.currentStream() != old)
		}
	}

	proxy.Pass()
	awaitStream(t, c)
	if old.serves(c.Generation(), 1) {
		t.Error("the old stream serves beside its successor, want it retired")
	}
}

// A proxy cuts off a stream whose total size exceeds the proxy's limit for a request body.
func TestStreamIsReplacedBeforeItHasCarriedAMegabyte(t *testing.T) {
	t.Parallel()
	c := newConn(t, Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	s := awaitStream(t, c)
	const size = 32 << 10
	read := Txn{Then: []clientv3.Op{clientv3.OpGet(strings.Repeat("k", size))}}
	before := s.carried()

	for range 40 {
		_, err := c.Read(t.Context(), "read", read)
		require.NoError(t, err)
	}

	if got := (s.carried() - before) * size; got >= 1<<20 || awaitStream(t, c) == s {
		t.Errorf("got %d bytes on one stream, want less than 1 MiB, and then another stream", got)
	}
}

// An answered request leaves its room on the stream to later ones, and holds up no renewal.
func TestAnsweredRequestsLeaveTheStream(t *testing.T) {
	s := &txnStream{stream: silentStream{}, cancel: func() {}, waiting: map[uint64]streamWaiter{}}
	write := putOf("key", strings.Repeat("x", 1<<10)).request()
	for i := range 2 * txnstream.MaxUnanswered {
		for _, req := range []txnstream.Request{write, {Renewal: &pb.LeaseKeepAliveRequest{ID: 1}}} {
			id, _, err := s.send(req)
			if err != nil {
				t.Fatalf("round %d: got %v, want room on the stream", i, err)
			}
			s.forget(id)
		}
	}
}

// Only closing the stream cancels an abandoned request, but that must wait for the other callers.
func TestStreamEndsWithItsLastAbandonedRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		open, cancel := context.WithCancel(t.Context())
		s := &txnStream{stream: silentStream{}, cancel: cancel, waiting: map[uint64]streamWaiter{}}
		s.hasUnread = func() bool { return false }
		for _, timeout := range []time.Duration{time.Second, 2 * time.Second} {
			ctx := within(t.Context(), t, timeout)
			go func() { _, _ = s.roundTrip(ctx, Txn{}.request()) }()
		}

		began := time.Now()
		closed := wait.For(open.Done(), time.Minute)
		if took := time.Since(began); took != 2*time.Second {
			t.Errorf("got a closed stream: %t after %v, want true after 2s", closed, took)
		}
	})
}

func TestRefusedStreamIsTriedAgainAfterEachPause(t *testing.T) {
	pauses := map[codes.Code]time.Duration{codes.Internal: reopenPause, codes.Unimplemented: plainEtcdPause}
	for code, pause := range pauses {
		synctest.Test(t, func(t *testing.T) {
			var opened atomic.Int64
			c := dialFake(t, nil, grpc.WithChainStreamInterceptor(func(context.Context, *grpc.StreamDesc,
				*grpc.ClientConn, string, grpc.Streamer, ...grpc.CallOption) (grpc.ClientStream, error) {
				opened.Add(1)
				return nil, status.Error(code, "no stream")
			}))

			for range 30 {
				c.streamFor(c.attempt(t.Context(), c.Generation(), 0))
				time.Sleep(pause / 10)
				synctest.Wait()
			}
			if got := opened.Load(); got != 3 {
				t.Errorf("%v: got %d streams in %v, want 3", code, got, 3*pause)
			}
		})
	}
}

// A process that is behind with its reads keeps its stream if the answer to an abandoned request turns up.
func TestAbandonedRequestWaitsForUnreadData(t *testing.T) {
	for _, answered := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			open, cancel := context.WithCancel(t.Context())
			defer cancel()
			s := &txnStream{stream: silentStream{}, cancel: cancel, waiting: map[uint64]streamWaiter{}}
			caughtUp := time.Now().Add(10 * time.Second)
			s.hasUnread = func() bool { return time.Now().Before(caughtUp) }

			_, _ = s.roundTrip(within(t.Context(), t, time.Second), Txn{}.request())
			time.Sleep(time.Until(caughtUp))
			if answered {
				s.forget(1)
			}
			if closed := wait.For(open.Done(), time.Minute); closed == answered {
				t.Errorf("answered %t: got a closed stream: %t", answered, closed)
			}
		})
	}
}
