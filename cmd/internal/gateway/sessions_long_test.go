//go:build long

package gateway_test

import (
	"fmt"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestSessionSharedByCallersStaysSmall(t *testing.T) {
	members := startMember(t)
	a := startAPIInMember(t, members)
	s := a.openSession("ttl=60")

	var numbers atomic.Int64
	var holders [4]atomic.Int64
	var callers sync.WaitGroup
	for i := range 16 {
		lock := fmt.Sprint("/v1/locks/", i%len(holders))
		callers.Go(func() {
			for range 25 {
				request := lock + "?" + s.request(int(numbers.Add(1)))
				r := awaitReply(t, a.sendAsync(t.Context(), "POST "+request+"&wait=20"))
				if r.status == 409 { // overtaken
					continue
				}
				if n := holders[i%len(holders)].Add(1); r.status != 200 || n != 1 {
					t.Errorf("got %d %s and %d holders, want 200 and one", r.status, r.body, n)
				}
				// The work is a renewal, since all rounds together can outlast the TTL on a slow disk.
				awaitReply(t, a.sendAsync(t.Context(), "PUT "+s.path()))
				holders[i%len(holders)].Add(-1)
				awaitReply(t, a.sendAsync(t.Context(), "DELETE "+request))
			}
		})
	}
	callers.Wait()

	stored, err := members.Client(t).Get(t.Context(), "fencelock/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(t, err)
	if stored.Count != 128+2 {
		t.Errorf("got %d keys, want the deduplication slots, the user and the seal", stored.Count)
	}
}

// The requests of one session share Raft entries, if enough of them arrive at a time. On a busy machine, they may not in every round.
func TestRequestsOfASessionShareEntries(t *testing.T) {
	const callers, pairs = 64, 10
	members := clustertest.Start(t, 3)
	a := startAPIInMember(t, members)
	etcd := members.MemberClient(t, 0)
	entries := func() uint64 {
		status, err := etcd.Status(t.Context(), members.Endpoint(0))
		require.NoError(t, err)
		return status.RaftIndex
	}
	send := func(method, target string) { // without connections, which would make the callers too slow
		w := httptest.NewRecorder()
		a.handler.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, "http://localhost"+target, nil))
		if w.Code >= 300 {
			t.Errorf("%s %s: got %d %s, want success", method, target, w.Code, w.Body)
		}
	}

	require.Eventually(t, 2*require.Timeout, time.Millisecond, "a lock and unlock cost less than a fifth of an entry", func() bool {
		s, before := a.openSession("ttl=60"), entries()
		var calling sync.WaitGroup
		for slot := range callers {
			calling.Go(func() {
				for i := range pairs {
					request := fmt.Sprintf("/v1/locks/%d?%s", slot, s.request(1+slot+128*i))
					send("POST", request)
					send("DELETE", request)
				}
			})
		}
		calling.Wait()

		cost := float64(entries()-before) / (callers * pairs)
		t.Logf("%.2f entries for a pair", cost)
		return cost < 0.2 || t.Failed()
	})
}
