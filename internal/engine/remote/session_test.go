package remote_test

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/follow"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// openSession starts a member, and returns a session and two clients. The requests of the second client pass through faults.
func openSession(t *testing.T, faults *grpcfault.Injector) (s remote.SessionRef, direct, faulty *client.Client) {
	t.Helper()
	cluster := startMember(t)
	direct = newClient(t, cluster, "direct")
	faulty = newFaultyClient(t, faults, cluster)
	s, _, err := remote.OpenSession(bounded(t), core.Of(direct), "", "", time.Minute)
	require.NoError(t, err)
	return s, direct, faulty
}

func TestClaimArrivesAfterItsCancellation(t *testing.T) {
	var faults grpcfault.Injector
	s, direct, faulty := openSession(t, &faults)
	req := remote.Request{Name: "a", Session: s, Number: 1}

	held := faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Hang)
	wantError(t, "acquire without an answer",
		require.ErrOf(remote.Acquire(within(t, time.Second), core.Of(faulty), req)), client.ErrUncertain)

	require.NoError(t, remote.Cancel(bounded(t), core.Of(direct), req))
	if grpcfault.Land(t, direct.Etcd(), held.Taken()...) {
		t.Error("a late transaction was applied")
	}
	if claims := queueOf(t, direct.Etcd(), "a"); len(claims) != 0 {
		t.Errorf("got claims %v, want none", claims)
	}
}

// A request that never arrived is canceled twice. Its claim would have had the same key as that of the holder.
func TestCancellationSparesTheHolderInItsDedupSlot(t *testing.T) {
	s, c, _ := openSession(t, new(grpcfault.Injector))
	require.Must(remote.Acquire(bounded(t), core.Of(c), remote.Request{Name: "a", Session: s, Number: 1}))(t)

	for range 2 {
		require.NoError(t, remote.Cancel(bounded(t), core.Of(c), remote.Request{Name: "a", Session: s, Number: 1 + 128}))
	}
	if claims := queueOf(t, c.Etcd(), "a"); len(claims) != 1 {
		t.Errorf("got claims %v, want that of the holder", claims)
	}
}

// One duplicate finds the lock taken. Before it deletes the claim, the other one finds the lock free.
func TestDuplicatesOfATryAgree(t *testing.T) {
	var faults grpcfault.Injector
	s, direct, faulty := openSession(t, &faults)
	deletes := func(txn *pb.TxnRequest) bool {
		return grpcfault.Writes(txn) && !attaches(txn)
	}

	for _, req := range []remote.Request{
		{Name: "open", Session: s, Number: 1},
		{Name: "hold", Session: remote.SessionRef{ID: "hold-x"}, TTL: time.Minute},
	} {
		t.Run(req.Name, func(t *testing.T) {
			defer faults.Clear()
			holder := make(chan result[*client.Lock], 1)
			faults.Set(grpcfault.All, attaches, grpcfault.Before(func(grpcfault.Request) { // a hold has found the lock free by now
				holder <- <-startCall(func() (*client.Lock, error) { return direct.Lock(t.Context(), req.Name) })
			}))

			duplicate := make(chan result[remote.Hold], 1)
			faults.Set(grpcfault.All, deletes, grpcfault.Before(func(grpcfault.Request) {
				if err := (<-holder).value.Unlock(t.Context()); err != nil {
					t.Error(err)
				}
				duplicate <- <-startCall(func() (remote.Hold, error) { return remote.Acquire(t.Context(), core.Of(direct), req) })
			}))

			got := require.Must(remote.Acquire(bounded(t), core.Of(faulty), req))(t)
			if want := awaitResult(t, duplicate); got != want {
				t.Errorf("got %v, want %v like its duplicate", got, want)
			}
			require.NoError(t, remote.Cancel(bounded(t), core.Of(direct), req))
		})
	}
}

func TestCostOfALockInASession(t *testing.T) {
	var faults grpcfault.Injector
	s, _, faulty := openSession(t, &faults)
	faults.Deny("LeaseGrant")
	sent := faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Pass)

	req := remote.Request{Name: "a", Session: s, Number: 1}
	req.Granted = require.Must(remote.Acquire(bounded(t), core.Of(faulty), req))(t).Token
	require.NoError(t, remote.Cancel(bounded(t), core.Of(faulty), req))
	if got := len(sent.Taken()); got != 2 {
		t.Errorf("lock and unlock took %d transactions, want 2", got)
	}
}

// A client gives up every lock that is not listed, so a list that may be incomplete must be left out.
func TestRenewalSucceedsWithoutItsList(t *testing.T) {
	var faults grpcfault.Injector
	s, direct, _ := openSession(t, &faults)
	require.Must(remote.Acquire(bounded(t), core.Of(direct), remote.Request{Name: "a", Session: s, Number: 1}))(t)
	wantNoList := func(what string, c *client.Client) {
		t.Helper()
		if got := require.Must(remote.RenewSession(bounded(t), core.Of(c), s))(t); got.TTL != time.Minute || got.Claims != nil {
			t.Errorf("%s: got %#v, want a TTL of a minute and no list", what, got)
		}
	}

	for what, edit := range map[string]func(*pb.LeaseTimeToLiveResponse){
		"a deposed leader answers": func(state *pb.LeaseTimeToLiveResponse) { state.Header.RaftTerm-- },
		"the answer has no keys":   func(state *pb.LeaseTimeToLiveResponse) { state.Keys = nil },
	} {
		intercept := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
			next grpc.UnaryInvoker, o ...grpc.CallOption) error {
			err := next(ctx, method, req, reply, cc, o...)
			if state, ok := reply.(*pb.LeaseTimeToLiveResponse); ok && err == nil {
				edit(state)
			}
			return err
		}
		options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(intercept)}
		cfg := client.Config{Endpoints: direct.Etcd().Endpoints(), DialOptions: options, RequestTimeout: require.Timeout}
		wantNoList(what, connect(t, cfg))
	}

	cfg := client.Config{Endpoints: direct.Etcd().Endpoints(), DialOptions: faults.DialOptions(), RequestTimeout: require.Timeout}
	faulty := connect(t, cfg)
	readsClaims := func(txn *pb.TxnRequest) bool { return len(txn.Compare) == 0 }
	faults.Set(grpcfault.All, readsClaims, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
	wantNoList("the claims cannot be read", faulty)

	faults.Clear()
	faults.Deny("LeaseTimeToLive")
	wantNoList("the lease cannot be read", faulty)
}

// A renewal outlasts the request timeout.
func TestRenewalAtASlowMember(t *testing.T) {
	var faults grpcfault.Injector
	s, direct, _ := openSession(t, &faults)
	const timeout = 100 * time.Millisecond
	cfg := client.Config{Endpoints: direct.Etcd().Endpoints(), DialOptions: faults.DialOptions(), RequestTimeout: timeout}
	hasty := require.Must(client.New(cfg))(t)
	defer hasty.Close()

	faults.Set(grpcfault.All, isLocalRead, func(r grpcfault.Request) error {
		wait.Sleep(r.Ctx, 3*timeout)
		return r.Send()
	})
	if _, err := remote.RenewSession(bounded(t), core.Of(hasty), s); err != nil {
		t.Errorf("got %v, want a renewal", err)
	}
}

func TestRenewalAtAMemberThatDoesNotKnowTheSession(t *testing.T) {
	var faults grpcfault.Injector
	s, direct, _ := openSession(t, &faults)
	lag := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		next grpc.UnaryInvoker, o ...grpc.CallOption) error {
		err := next(ctx, method, req, reply, cc, o...)
		if txn, ok := req.(*pb.TxnRequest); ok && isLocalRead(txn) {
			reply.(*pb.TxnResponse).Succeeded = false
		}
		return err
	}

	options := grpcfault.Intercept(lag)
	cfg := client.Config{Endpoints: direct.Etcd().Endpoints(), DialOptions: options}
	lagging := require.Must(client.New(cfg))(t)
	defer lagging.Close()

	if _, err := remote.RenewSession(bounded(t), core.Of(lagging), s); err != nil {
		t.Errorf("got %v, want a renewal", err)
	}
}

func isLocalRead(txn *pb.TxnRequest) bool {
	return len(txn.Success) == 1 && txn.Success[0].GetRequestRange().GetSerializable()
}

func TestEndsOfLocksInASession(t *testing.T) {
	s, c, _ := openSession(t, &grpcfault.Injector{})
	ctx := bounded(t)
	events := follow.FromNow(ctx, t, c, "a/")

	var holds []remote.Hold
	for n := range int64(22) { // more than the ranges over one key that a member admits in a request
		req := remote.Request{Name: fmt.Sprint("a/", n), Session: s, Number: n + 1}
		holds = append(holds, require.Must(remote.Acquire(ctx, core.Of(c), req))(t))
	}

	require.NoError(t, remote.Cancel(ctx, core.Of(c), remote.Request{Name: holds[0].Lock, Session: s, Number: 1}))
	require.NoError(t, breaks.Break(ctx, core.Of(c), breaks.Request{Name: holds[1].Lock, Token: holds[1].Token}))
	require.Must(c.Etcd().Revoke(ctx, clientv3.LeaseID(queueOf(t, c.Etcd(), holds[2].Lock)[0].Lease)))(t)

	got := map[history.Kind]int{}
	seen := 0
	for e, err := range events {
		require.NoError(t, err)
		got[e.Kind]++
		seen++
		if seen == 2*len(holds) {
			break
		}
	}

	want := map[history.Kind]int{history.Acquired: 22, history.Released: 1, history.Broken: 1, history.Expired: 20}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A cancellation that looks in the wrong queue must not pass for a release.
func TestPermitIsNotCanceledAsALock(t *testing.T) {
	s, c, _ := openSession(t, new(grpcfault.Injector))
	req := remote.Request{Name: "a", Session: s, Number: 1, Mode: keys.Permit, Permits: 1}
	require.Must(remote.Acquire(bounded(t), core.Of(c), req))(t)

	asLock := remote.Request{Name: "a", Session: s, Number: 1}
	wantError(t, "cancel without the mode", remote.Cancel(bounded(t), core.Of(c), asLock), client.ErrInvalidName)

	require.NoError(t, remote.Cancel(bounded(t), core.Of(c), req))
	req.Number = 2
	require.Must(remote.Acquire(bounded(t), core.Of(c), req))(t) // the only permit is free again
}
