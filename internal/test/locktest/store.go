package locktest

import (
	"context"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/require"
)

// QueueOf returns the claims of a lock, the oldest first.
func QueueOf(t testing.TB, etcd *clientv3.Client, name string) []*mvccpb.KeyValue {
	t.Helper()
	resp, err := etcd.Get(context.Background(), QueuePrefix(name), clientv3.WithPrefix(),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	if err != nil {
		t.Fatalf("read the queue of %q: %v", name, err)
	}
	return resp.Kvs
}

// QueuePrefix returns the prefix of a lock's claims.
func QueuePrefix(name string) string { return "fencelock/lock/" + name + "/@/" }

// KeysOf returns the keys of some claims.
func KeysOf(claims []*mvccpb.KeyValue) []string {
	list := make([]string, len(claims))
	for i, claim := range claims {
		list[i] = string(claim.Key)
	}
	return list
}

// AwaitQueue waits until a lock has n claims.
func AwaitQueue(t testing.TB, etcd *clientv3.Client, name string, n int) {
	t.Helper()
	var got []*mvccpb.KeyValue
	defer func() {
		if len(got) != n {
			t.Logf("the queue of %q at last: %v", name, KeysOf(got))
		}
	}()

	require.Eventually(t, require.Timeout, 5*time.Millisecond, "the queue has the claims expected", func() bool {
		got = QueueOf(t, etcd, name)
		return len(got) == n
	})
}

// Revision returns the store's current revision.
func Revision(t testing.TB, etcd *clientv3.Client) int64 {
	t.Helper()
	resp, err := etcd.Get(context.Background(), QueuePrefix("any"))
	require.NoError(t, err)
	return resp.Header.Revision
}

// Revoke revokes a session's lease without telling its client.
func Revoke(t testing.TB, etcd *clientv3.Client, s *client.Session) {
	t.Helper()
	if _, err := etcd.Revoke(context.Background(), clientv3.LeaseID(s.Lease())); err != nil {
		t.Errorf("revoke lease: %v", err)
	}
}
