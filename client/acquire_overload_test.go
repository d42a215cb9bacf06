package client_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// shed refuses the transactions that only put claims, as a member does while it is overloaded.
func shed(f *faulty) *grpcfault.Rule {
	const locks = "fencelock/lock/new/"
	onlyClaims := func(txn *pb.TxnRequest) bool {
		return strings.Contains(firstKey(txn, locks, keyOfPut), "/@/") && !deletesUnder("")(txn) && !putsUnder("fencelock/kv/")(txn)
	}
	return f.faults.Set(grpcfault.All, onlyClaims, grpcfault.Refuse(rpctypes.ErrGRPCRequestTooManyRequests))
}

// A holder can write and unlock while new claims are being refused, both in its own session and in more sessions
// than the client allows to write at once. The refused callers get their locks when the overload ends.
func TestHoldersDoNotWaitForRefusedClaims(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	held := mustLock(t, f, "held")
	sessions := []*client.Session{f.Session}
	for range 150 {
		s := newSession(t, f.client, time.Minute)
		mustUnlock(t, mustLock(t, s, "first"))
		sessions = append(sessions, s)
	}

	rule := shed(f)
	var waiting []<-chan locktest.Result[*client.Lock]
	for i, s := range sessions {
		waiting = append(waiting, goLock(t.Context(), s, fmt.Sprint("new/", i)))
		if i == 0 {
			awaitIntercept(t, rule)
		}
	}
	eventually(t, "many claims are refused", func() bool { return len(rule.Taken()) > 2*len(sessions) })

	if _, err := held.KV().Put(bounded(t), "key", nil); err != nil {
		t.Errorf("put: %v", err)
	}
	mustUnlock(t, held)

	f.faults.Clear()
	for _, got := range waiting {
		locktest.AwaitGrant(t, got)
	}
}

func TestTryLockSaysThatTheMembersAreOverloaded(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 3*time.Second)
	mustUnlock(t, mustLock(t, f, "first"))

	rule := shed(f)
	_, err := f.TryLock(t.Context(), "new/1")
	wantError(t, "TryLock", err, client.ErrUnavailable)
	if len(rule.Taken()) > 0 && !strings.Contains(err.Error(), "overloaded") {
		t.Errorf("got %v, want it to say that the members are overloaded", err)
	}

	// The committer gives up the claim, and no duplicate can put it after that.
	mustUnlock(t, mustLock(t, f, "second"))
	if grpcfault.Land(t, f.etcd, rule.Taken()...) {
		t.Error("a refused claim was put by a late duplicate")
	}
}
