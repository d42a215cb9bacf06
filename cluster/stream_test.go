package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/rawstream"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// pendingTimeout is less than the 9 s after which a member from startBlockable times out a write by itself.
const pendingTimeout = 8 * time.Second

// startBlockable starts a single node whose writes can be blocked for pendingTimeout.
func startBlockable(t *testing.T) (*cluster.Member, *grpc.ClientConn) {
	t.Helper()
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Election: 2 * time.Second})
	return c.Members[0], newGRPCConn(t, c.Endpoint(0))
}

// newGRPCConn returns a connection that does not retry, and buffers 64 KiB of a stream's answers.
func newGRPCConn(t *testing.T, endpoint string) *grpc.ClientConn {
	t.Helper()
	cc, err := grpc.NewClient(strings.TrimPrefix(endpoint, "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
	require.NoError(t, err)
	t.Cleanup(func() { _ = cc.Close() })
	return cc
}

// newStreamingConn returns a client's connection whose stream is open. It does not hedge, so a request stays on the stream.
func newStreamingConn(t *testing.T, faults *grpcfault.Injector, endpoints ...string) *conn.Conn {
	t.Helper()
	c, err := conn.Dial(conn.Config{Endpoints: endpoints, DialOptions: faults.DialOptions(), Timeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	c.SetHedging(false)
	faults.AwaitStream(t, func() error { return c.CheckRead(t.Context()) })
	return c
}

// firstClaim returns the short transaction of a session that has no seal yet.
func firstClaim(lock string, session int) *txnstream.ShortTxn {
	return &txnstream.ShortTxn{
		Seal:      fmt.Sprintf("app/lock/%s/@seal/%x/0", lock, session),
		SealValue: "first",
		Claim:     fmt.Sprintf("app/lock/%s/@/%x-0", lock, session),
	}
}

// sendClaims sends n claims, each on a lock of its own.
func sendClaims(s *rawstream.Stream, prefix string, n int) {
	for i := range n {
		s.Send(txnstream.Request{Short: firstClaim(fmt.Sprint(prefix, i), 1)})
	}
}

func awaitPending(t *testing.T, m *cluster.Member, n int) {
	t.Helper()
	require.Eventually(t, pendingTimeout, time.Millisecond, fmt.Sprint(n, " writes are pending"), func() bool {
		return m.PendingWrites() == n
	})
}

// A short transaction is applied only if its seal and its claim are in the expected state. It gets the short answer only if no claim is ahead.
func TestShortTxns(t *testing.T) {
	t.Parallel()
	etcd := newEtcd(t, startMember(t, singleConfig(t)))
	s := rawstream.Open(t, t.Context(), etcd.ActiveConnection())
	wantFailure := func(what string, short txnstream.ShortTxn, sealRevision int64) {
		t.Helper()
		answer := s.Short(short)
		if answer.Txn == nil || answer.Txn.Succeeded {
			t.Fatalf("%s: got %+v, want that the compares fail", what, answer)
		}
		if seal := answer.Txn.Responses[0].GetResponseRange().Kvs[0]; string(seal.Key) != short.Seal || seal.ModRevision != sealRevision {
			t.Errorf("%s: got %v, want the seal at revision %d", what, seal, sealRevision)
		}
	}

	claim := *firstClaim("a", 1)
	token := s.Short(claim).Revision
	stored, err := etcd.Get(t.Context(), claim.Claim)
	require.NoError(t, err)
	if len(stored.Kvs) != 1 || stored.Kvs[0].CreateRevision != token {
		t.Fatalf("a claim on a free lock: got the short answer %d, want the token of %v", token, stored.Kvs)
	}

	again := claim
	again.SealRevision = token
	wantFailure("a claim that exists", again, token)

	behind := s.Short(*firstClaim("a", 2))
	if !behind.Txn.GetSucceeded() || string(behind.Txn.Responses[2].GetResponseRange().Kvs[1].Key) != claim.Claim {
		t.Fatalf("a claim behind another: got %+v, want a full answer that names %s", behind, claim.Claim)
	}

	release := again
	release.Token = token + 1
	wantFailure("a release with another token", release, token)
	release.Token = token
	released := s.Short(release).Revision
	if released <= token {
		t.Fatalf("a release: got the short answer %d, want a revision above %d", released, token)
	}
	wantFailure("a late duplicate of the claim", claim, released)
}

// Every member answers a renewal on the stream, even for a lease that does not exist.
func TestRenewalOnAStream(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	granted, err := c.Client(t).Grant(t.Context(), 600)
	require.NoError(t, err)

	for _, endpoint := range c.Endpoints() {
		s := rawstream.Open(t, t.Context(), newGRPCConn(t, endpoint))
		for id, want := range map[int64]int64{int64(granted.ID): 600, 1: 0} {
			answer := s.Do(txnstream.Request{Renewal: &pb.LeaseKeepAliveRequest{ID: id}})
			if answer.Renewal.GetID() != id || answer.Renewal.GetTTL() != want {
				t.Errorf("%s, lease %x: got %+v, want a TTL of %d", endpoint, id, answer, want)
			}
		}
	}
}

func TestMalformedMessageEndsItsStream(t *testing.T) {
	t.Parallel()
	cc := newGRPCConn(t, startMember(t, singleConfig(t)).ClientAddrs()[0])
	other := rawstream.Open(t, t.Context(), cc)
	short := txnstream.Request{Short: firstClaim("a", 1)}.Append(nil)
	emptyTxn := txnstream.Request{Txn: new(pb.TxnRequest)}.Append(nil)
	emptyCompare := []byte{0x0a, 0}

	for _, c := range []struct {
		name    string
		message []byte
		want    codes.Code
	}{
		{"no bytes", nil, codes.InvalidArgument},
		{"half a short transaction", short[:len(short)/2], codes.InvalidArgument},
		{"a short transaction and one more byte", slices.Concat(short, []byte{0}), codes.InvalidArgument},
		{"a renewal without a lease", []byte{1, 0, 3}, codes.InvalidArgument},
		{"no transaction", slices.Concat(emptyTxn, []byte{0xff}), codes.InvalidArgument},
		{"too many operations", slices.Concat(emptyTxn, bytes.Repeat(emptyCompare, 20_000)), codes.InvalidArgument},
		{"too many bytes", txnstream.Request{Short: &txnstream.ShortTxn{Value: strings.Repeat("x", 64<<10)}}.Append(nil), codes.Internal},
	} {
		s := rawstream.Open(t, t.Context(), cc)
		s.SendBytes(c.message)
		if answer, err := s.Receive(); status.Code(err) != c.want {
			t.Errorf("%s: got %+v, %v; want the stream to end with %v", c.name, answer, err, c.want)
		}
	}

	if answer := other.Short(*firstClaim("a", 1)); answer.Revision == 0 {
		t.Errorf("another stream: got %+v, want the first claim on its lock", answer)
	}
}

// A member that is overloaded refuses a request on a stream by the class that its client has given it.
func TestOverloadRefusesOnlyNewWorkOnAStream(t *testing.T) {
	t.Parallel()
	m, cc := startBlockable(t)
	lease := grant(t, newEtcd(t, m), 200)
	var faults grpcfault.Injector
	c := newStreamingConn(t, &faults, m.ClientAddrs()...)
	holder := rawstream.Open(t, t.Context(), cc)

	unblock := m.BlockApply(t)
	defer unblock()
	for _, name := range []string{"a", "b", "c"} {
		sendClaims(rawstream.Open(t, t.Context(), cc), name, 100)
	}
	awaitPending(t, m, 300)

	var refused atomic.Bool
	faults.Set(grpcfault.All, grpcfault.Any, func(r grpcfault.Request) error {
		err := r.Send()
		if grpcfault.Streamed(r.Ctx) && errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			refused.Store(true)
		}
		return err
	})
	require.Eventually(t, pendingTimeout, 10*time.Millisecond, "new work is refused on the stream", func() bool {
		_, _ = c.TrySend(t.Context(), conn.Policy{}, conn.Txn{Class: conn.Sheddable}) // answered at once if admitted
		return refused.Load()
	})

	urgent := firstClaim("urgent", 1)
	urgent.Lease = lease // without a class, this would make it new work
	holder.Send(txnstream.Request{Short: urgent})
	awaitPending(t, m, 301)
	unblock()
	if answer, err := holder.Receive(); err != nil || answer.Revision == 0 {
		t.Errorf("an urgent short transaction: got %+v, %v; want it applied", answer, err)
	}
}

// A client's claim goes on the stream as a short transaction. An overloaded member refuses that too, until it has caught up.
func TestOverloadRefusesAClaimAsAStep(t *testing.T) {
	t.Parallel()
	m := startMember(t, singleConfig(t))
	var faults grpcfault.Injector
	c, err := client.New(client.Config{Endpoints: m.ClientAddrs(), DialOptions: faults.DialOptions(), RequestTimeout: time.Minute})
	require.NoError(t, err)
	defer c.Close()
	session, err := c.NewSession(t.Context(), time.Hour)
	require.NoError(t, err)

	// The client also sends the claim as a call: while its stream is opening, and as a duplicate.
	var refused atomic.Bool
	faults.Set(grpcfault.All, grpcfault.Any, func(r grpcfault.Request) error {
		err := r.Send()
		if grpcfault.StreamedShort(r.Ctx) && errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			refused.Store(true)
		}
		return err
	})

	relieve := m.Overload()
	locked := make(chan error, 1)
	go func() {
		_, err := session.Lock(t.Context(), "a")
		locked <- err
	}()
	eventually(t, "a short transaction is refused", func() bool {
		if len(locked) > 0 {
			t.Fatalf("Lock has returned with the error %v, want it to wait while the member is overloaded", <-locked)
		}
		return refused.Load()
	})

	relieve()
	require.NoError(t, <-locked)
}

func TestAbandonedRequestsAreCanceled(t *testing.T) {
	t.Parallel()
	m, cc := startBlockable(t)
	var faults grpcfault.Injector
	c := newStreamingConn(t, &faults, m.ClientAddrs()...)
	full := rawstream.Open(t, t.Context(), cc)
	defer m.BlockApply(t)()

	sendClaims(full, "a", txnstream.MaxUnanswered+10) // the member stops reading, and must still notice the end
	awaitPending(t, m, txnstream.MaxUnanswered)
	full.Close()
	awaitPending(t, m, 0)

	faults.AwaitStream(t, func() error { return c.CheckRead(t.Context()) })
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	go func() { _, _ = c.Send(ctx, conn.Policy{}, conn.Txn{Short: firstClaim("b", 1)}) }()
	awaitPending(t, m, 1)
	giveUp()
	awaitPending(t, m, 0)
}

// A member that stops answers the requests that it has begun, even if the client goes on sending.
func TestDrainAnswersWhatItHasBegun(t *testing.T) {
	t.Parallel()
	m, cc := startBlockable(t)
	s := rawstream.Open(t, t.Context(), cc)
	unblock := m.BlockApply(t)
	defer unblock()
	sendClaims(s, "begun", 1)
	awaitPending(t, m, 1)

	drained := make(chan struct{})
	go func() {
		m.Drain()
		close(drained)
	}()

	refusesStreams := func() bool {
		another := rawstream.Ask(t, t.Context(), cc)
		defer another.Close()
		err := another.Refusal()
		if err != nil && status.Code(err) != codes.Unavailable {
			t.Fatalf("another stream: got %v, want it accepted, or refused with Unavailable", err)
		}
		return err != nil
	}
	require.Eventually(t, pendingTimeout, time.Millisecond, "the member refuses streams", refusesStreams)
	for range 20 { // the round trips give the member time to read the requests
		sendClaims(s, "late", 1)
		if !refusesStreams() {
			t.Fatal("a member that drains has accepted a stream")
		}
	}
	unblock()

	var applied []uint64
	answer, err := s.Receive()
	for ; err == nil; answer, err = s.Receive() {
		if answer.Err == nil {
			applied = append(applied, answer.ID)
		}
	}
	if !slices.Equal(applied, []uint64{1}) || status.Code(err) != codes.Unavailable {
		t.Errorf("got the requests %v applied, and then %v; want only the first, and then Unavailable", applied, err)
	}
	<-drained
}

// A client that does not read its answers blocks only its own stream, and the member buffers a bounded number of answers.
func TestClientThatDoesNotRead(t *testing.T) {
	t.Parallel()
	const requests, buffered = 2 * txnstream.MaxUnanswered, 8 // gRPC takes about 128 KiB of answers
	m := startMember(t, singleConfig(t))
	etcd, cc := newEtcd(t, m), newGRPCConn(t, m.ClientAddrs()[0])
	put(t, etcd, "large", strings.Repeat("x", 32<<10))
	before := m.Revision()

	txn := &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("counted")}}},
		{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("large")}}},
	}}

	deaf := rawstream.Open(t, t.Context(), cc)
	for range requests {
		deaf.Send(txnstream.Request{Txn: txn})
	}
	require.Eventually(t, time.Minute, time.Millisecond, "the stream is full", func() bool {
		return m.Revision()-before >= txnstream.MaxUnanswered && m.PendingWrites() == 0
	})

	last := rawstream.Open(t, t.Context(), cc).Short(*firstClaim("a", 1))
	require.NoError(t, last.Err)
	if got := last.Revision - before - 1; got > txnstream.MaxUnanswered+buffered {
		t.Errorf("got %d requests applied, want at most %d", got, txnstream.MaxUnanswered+buffered)
	}

	for range requests {
		answer, err := deaf.Receive()
		require.NoError(t, errors.Join(err, answer.Err))
	}
}

// The streams of a connection carry no more transactions at a time than its calls could.
func TestStreamsOfAConnectionAreBounded(t *testing.T) {
	t.Parallel()
	cfg := singleConfig(t)
	cfg.MaxConcurrentStreams = 2 * txnstream.MaxUnanswered
	endpoint := startMember(t, cfg).ClientAddrs()[0]
	cc := newGRPCConn(t, endpoint)
	first, second := rawstream.Open(t, t.Context(), cc), rawstream.Open(t, t.Context(), cc)
	third := rawstream.Ask(t, t.Context(), cc)
	third.Send(txnstream.Request{Short: firstClaim("a", 3)})

	require.NoError(t, rawstream.Open(t, t.Context(), newGRPCConn(t, endpoint)).Short(*firstClaim("b", 4)).Err)
	if answer := second.Short(*firstClaim("a", 2)); answer.Revision == 0 {
		t.Fatalf("the second stream: got %+v, want a claim ahead of the third stream's", answer)
	}

	first.Close()
	if answer, err := third.Receive(); !answer.Txn.GetSucceeded() {
		t.Errorf("the third stream, once the first is closed: got %+v, %v; want a claim behind the second's", answer, err)
	}
}

// A learner refuses a stream as it refuses a call, and the client turns to a member that votes.
func TestLearnerRefusesStreams(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	learner := c.AddLearner()
	err := rawstream.Ask(t, t.Context(), newGRPCConn(t, c.Endpoint(learner))).Refusal()
	if !errors.Is(err, rpctypes.ErrGRPCNotSupportedForLearner) {
		t.Errorf("got %v, want %v", err, rpctypes.ErrGRPCNotSupportedForLearner)
	}

	client, err := conn.Dial(conn.Config{Endpoints: c.Endpoints(), Timeout: time.Minute})
	require.NoError(t, err)
	defer client.Close()
	for i := range 6 { // some of them begin at the learner
		client.Failover(client.Generation())
		_, err := client.Write(t.Context(), "claim", conn.Txn{Short: firstClaim("a", i)})
		require.NoError(t, err)
	}
}

// A stream answers more requests of each kind than it has slots, even if none of them is applied.
func TestEveryAnswerFreesItsSlot(t *testing.T) {
	t.Parallel()
	etcd := newEtcd(t, startMember(t, singleConfig(t)))
	renewal := &pb.LeaseKeepAliveRequest{ID: grant(t, etcd, 200)}

	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()
	s := rawstream.Open(t, ctx, etcd.ActiveConnection())

	const requests = txnstream.MaxUnanswered + 1
	for name, message := range map[string][]byte{
		"renewals":                    txnstream.Request{Renewal: renewal}.Append(nil),
		"refused transactions":        txnstream.Request{Txn: puts("", "a", "a")}.Append(nil),
		"requests of an unknown form": {1, 0, 99},
	} {
		for range requests {
			s.SendBytes(message)
		}
		for got := range requests {
			if _, err := s.Receive(); err != nil {
				t.Fatalf("%s: got %d answers and then %v, want %d", name, got, err, requests)
			}
		}
	}
}
