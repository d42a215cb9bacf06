package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// puts returns a transaction that puts a value under each key.
func puts(value string, names ...string) *pb.TxnRequest {
	txn := new(pb.TxnRequest)
	for _, name := range names {
		put := &pb.PutRequest{Key: []byte(name), Value: []byte(value)}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	return txn
}

// wantLocal runs a transaction in the member's process, and checks its error.
func wantLocal(t *testing.T, ctx context.Context, m *cluster.Member, what string, txn *pb.TxnRequest, want error) {
	t.Helper()
	if _, err := hooks.Of(m).Txn(ctx, txn); !errors.Is(err, want) {
		t.Errorf("%s: got error %v, want %v", what, err, want)
	}
}

func TestLocalTxnHasOnlyItsCallersRights(t *testing.T) {
	t.Parallel()
	m := startMember(t, singleConfig(t))
	etcd, ctx := newEtcd(t, m), t.Context()
	do := func(_ any, err error) { require.NoError(t, err) }
	for _, user := range []string{"root", "ann", "bob"} {
		do(etcd.RoleAdd(ctx, user))
		do(etcd.RoleGrantPermission(ctx, user, user+"/", user+"0", clientv3.PermissionType(clientv3.PermReadWrite)))
		do(etcd.UserAdd(ctx, user, "secret"))
		do(etcd.UserGrantRole(ctx, user, user))
	}
	do(etcd.AuthEnable(ctx))

	login, err := etcd.Authenticate(ctx, "ann", "secret")
	require.NoError(t, err)
	with := func(key, value string) context.Context { return metadata.AppendToOutgoingContext(ctx, key, value) }
	ann := with(rpctypes.TokenFieldNameGRPC, login.Token)

	wantLocal(t, ann, m, "her own key", puts("", "ann/a"), nil)
	wantLocal(t, ann, m, "another user's key", puts("", "ann/a", "bob/a"), rpctypes.ErrGRPCPermissionDenied)
	wantLocal(t, ctx, m, "no login", puts("", "ann/a"), rpctypes.ErrGRPCUserEmpty)
	wantLocal(t, with(rpctypes.TokenFieldNameGRPC, "forged.1"), m, "a forged token", puts("", "ann/a"), rpctypes.ErrGRPCInvalidAuthToken)
	wantLocal(t, with(keys.OnBehalf, strings.Repeat("A", 26)+"root"), m, "a guessed secret", puts("", "ann/a"), rpctypes.ErrGRPCUserEmpty)
	wantLocal(t, hooks.Of(m).AsMember(ctx), m, "the member itself", puts("", "bob/a"), nil)
}

func TestLocalTxnIsLimitedAndCounted(t *testing.T) {
	t.Parallel()
	m := startMonitored(t, 1, nil).Members[0]
	ctx := t.Context()
	wantLocal(t, ctx, m, "a large value", puts(strings.Repeat("v", 4<<20), "a"), rpctypes.ErrGRPCRequestTooLarge)

	sheddable := metadata.AppendToOutgoingContext(ctx, keys.RequestClass, keys.ClassNew)
	relieve := m.Overload()
	wantLocal(t, sheddable, m, "new work under overload", puts("", "a"), rpctypes.ErrGRPCRequestTooManyRequests)
	wantLocal(t, ctx, m, "other work under overload", puts("", "a"), nil)
	relieve()

	for code, want := range map[codes.Code]float64{codes.OK: 1, codes.InvalidArgument: 1, codes.ResourceExhausted: 1} {
		awaitMetric(t, m, fmt.Sprintf("fencelock_http_transactions_total{grpc_code=%q}", code), want)
	}
}

func TestLocalTxnAtAMemberThatCannotServe(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 2)
	learner := c.AddLearner()
	wantLocal(t, t.Context(), c.Members[learner], "at a learner", puts("", "a"), rpctypes.ErrGRPCNotSupportedForLearner)

	c.Kill(1)
	require.Eventually(t, time.Minute, time.Millisecond, "a request that requires a leader is refused", func() bool {
		ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(t.Context()), 50*time.Millisecond)
		defer cancel()
		_, err := hooks.Of(c.Members[0]).Txn(ctx, new(pb.TxnRequest))
		return errors.Is(err, rpctypes.ErrGRPCNoLeader)
	})
}

// If a member hangs, its callers can still give up, and no more transactions pile up than one connection may have in flight.
func TestLocalTxnAtAMemberThatHangs(t *testing.T) {
	t.Parallel()
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1, Election: 2 * time.Second})[0]
	cfg.MaxConcurrentStreams = 2
	m := startMember(t, cfg)
	unblock := m.BlockApply(t)
	defer unblock()

	ended := make(chan error, cfg.MaxConcurrentStreams)
	for range cap(ended) {
		go func() {
			_, err := hooks.Of(m).Txn(t.Context(), puts("", "a"))
			ended <- err
		}()
	}
	awaitPending(t, m, cap(ended))

	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := hooks.Of(m).Txn(ctx, puts("", "late")); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("got error %v, want the caller's deadline", err)
	}

	unblock()
	for range cap(ended) {
		require.NoError(t, <-ended)
	}
	put(t, newEtcd(t, m), "afterwards", "")
	late, err := newEtcd(t, m).Get(t.Context(), "late")
	require.NoError(t, err)
	if late.Count != 0 {
		t.Error("a transaction above the limit has reached etcd")
	}
}

// There is only one slot, so each transaction depends on the one before it to give that back.
func TestLocalTxnFreesItsSlotHoweverItEnds(t *testing.T) {
	t.Parallel()
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1, Election: 2 * time.Second})[0]
	cfg.MaxConcurrentStreams = 1
	m := startMember(t, cfg)
	unblock := m.BlockApply(t)
	defer unblock()

	abandoned, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	ended := make(chan error, 1)
	go func() { ended <- require.ErrOf(hooks.Of(m).Txn(abandoned, puts("", "a"))) }()
	awaitPending(t, m, 1)

	giveUp()
	if err := <-ended; status.Code(err) != codes.Canceled {
		t.Errorf("an abandoned transaction: got error %v, want it canceled", err)
	}
	unblock()

	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()
	wantLocal(t, ctx, m, "after an abandoned transaction", puts("", "a"), nil)
	wantLocal(t, ctx, m, "one key twice", puts("", "a", "a"), rpctypes.ErrGRPCDuplicateKey)
	wantLocal(t, ctx, m, "after a refused transaction", puts("", "a"), nil)
}
