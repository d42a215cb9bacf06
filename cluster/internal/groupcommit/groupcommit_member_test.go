package groupcommit_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// burst is the number of transactions that a test sends at the same time.
const burst = 200

// sendUntilGrouped sends bursts of transactions, each from a different session, until a thousand have shared a revision
// with an earlier transaction. send returns the revision of a transaction, or 0 if it was refused.
func sendUntilGrouped(t *testing.T, send func(session int) int64) {
	t.Helper()
	var sessions, shared int
	require.Eventually(t, time.Minute, time.Millisecond, "transactions have been grouped", func() bool {
		var sending sync.WaitGroup
		revisions := make([]int64, burst)
		for i := range revisions {
			sending.Go(func() { revisions[i] = send(sessions + i) })
		}
		sending.Wait()
		sessions += burst

		seen := map[int64]bool{}
		for _, revision := range revisions {
			if revision != 0 && seen[revision] {
				shared++
			}
			seen[revision] = true
		}
		return shared >= 1000 || t.Failed()
	})
}

// inEitherShape makes every other burst consist of claim transactions, whose entries bypass etcd's handler.
func inEitherShape(session int, claim ...clientv3.Op) clientv3.Op {
	if session/burst%2 == 0 {
		return asClaimTxn(session, claim...)
	}
	return sealed(session, claim...)
}

// Each caller gets its own answer, and a token that no other claim on its lock has.
func TestGroupedClaims(t *testing.T) {
	c := clustertest.Start(t, 3)
	follower := (c.Leader(t.Context()) + 1) % 3
	etcd := c.MemberClient(t, follower)

	var tokens sync.Map
	sendUntilGrouped(t, func(session int) int64 {
		queue := fmt.Sprintf("app/lock/%d/@/", session%50)
		claim := fmt.Sprintf("%s%x-0", queue, session)
		resp, err := etcd.Do(t.Context(), inEitherShape(session, put(claim), clientv3.OpGet(claim)))
		if err != nil || !resp.Txn().Succeeded {
			t.Errorf("%s: got %v and %v, want success", claim, resp.Txn(), err)
			return 0
		}

		header, stored := resp.Txn().Header, resp.Txn().Responses[2].GetResponseRange().Kvs[0]
		if string(stored.Key) != claim || header.Revision != stored.CreateRevision || header.MemberId != c.Members[follower].ID() {
			t.Errorf("got %v with the header %v, want %s at the header's revision, from the follower", stored, header, claim)
		}
		if other, taken := tokens.LoadOrStore(fmt.Sprint(queue, header.Revision), claim); taken {
			t.Errorf("%s and %s both have the token %d", claim, other, header.Revision)
		}
		return header.Revision
	})
}

// A refusal reaches only the caller that caused it, and nobody gets another user's rights.
func TestGroupedRefusals(t *testing.T) {
	c := clustertest.Start(t, 1)
	admin, ctx := c.Client(t), t.Context()
	must := func(_ any, err error) { require.NoError(t, err) }
	private, err := admin.Grant(ctx, 600)
	require.NoError(t, err)
	must(admin.Put(ctx, "private", "", clientv3.WithLease(private.ID)))

	must(admin.RoleAdd(ctx, "ann"))
	must(admin.RoleGrantPermission(ctx, "ann", "app/", "app0", clientv3.PermissionType(clientv3.PermReadWrite)))
	for _, user := range []string{"root", "ann"} {
		must(admin.UserAdd(ctx, user, "secret"))
		must(admin.UserGrantRole(ctx, user, user))
	}
	must(admin.AuthEnable(ctx))

	logIn := func(user string) *clientv3.Client {
		etcd, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Username: user, Password: "secret", Logger: zap.NewNop()})
		require.NoError(t, err)
		t.Cleanup(func() { _ = etcd.Close() })
		return etcd
	}
	users := []*clientv3.Client{logIn("root"), logIn("ann")}

	sendUntilGrouped(t, func(session int) int64 {
		var lease clientv3.LeaseID
		var want error
		switch session % burst {
		case 190:
			lease, want = 12345, rpctypes.ErrLeaseNotFound
		case 25, 75: // ann; etcd checks her rights to the keys of a lease only when it applies the entry
			lease, want = private.ID, rpctypes.ErrPermissionDenied
		}

		claim := clientv3.OpPut(fmt.Sprintf("app/lock/%d/@/1-0", session), "", clientv3.WithLease(lease))
		resp, err := users[session%2].Do(ctx, inEitherShape(session, claim))
		if !errors.Is(err, want) || (err == nil && !resp.Txn().Succeeded) {
			t.Errorf("session %d: got %v and %v, want the error %v", session, resp.Txn(), err, want)
		}
		if err != nil {
			return 0
		}
		return resp.Txn().Header.Revision
	})
}
