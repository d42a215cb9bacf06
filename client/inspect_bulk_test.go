//go:build long && (!race || release)

package client_test

import (
	"fmt"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
)

// A few queues contain more claims than one request can read.
func TestLocksListsEveryClaim(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	lease := newLease(t, etcd)

	sizes := map[string]int{"a": 1, "big/one": 7000, "big/two": 4999, "big/two/three": 1, "end": 2, "many": 6000}
	for lock, size := range sizes {
		for from := 0; from < size; from += 100 {
			var puts []clientv3.Op
			for i := from; i < min(from+100, size); i++ {
				puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%x-%d", queuePrefix(lock), lease, i), "", clientv3.WithLease(lease)))
			}
			if _, err := etcd.Txn(t.Context()).Then(puts...).Commit(); err != nil {
				t.Fatal(err)
			}
		}
	}

	c := newRootClient(t, cluster, "a") // a user with a prefix cannot list all locks
	checkSizes := func(prefix string, want map[string]int) {
		t.Helper()
		infos, err := collectLocks(c.List(t.Context(), prefix))
		if err != nil {
			t.Errorf("List(%q): %v", prefix, err)
		}

		got := map[string]int{}
		for _, info := range infos {
			if got[info.Name] != 0 {
				t.Errorf("List(%q): %s came twice", prefix, info.Name)
			}
			got[info.Name] = len(info.Holders) + len(info.Waiters)
			if len(info.Holders) != 1 || info.Revision != infos[0].Revision {
				t.Errorf("List(%q): %s with %d holders at revision %d, want one, at %d",
					prefix, info.Name, len(info.Holders), info.Revision, infos[0].Revision)
			}
			claims := append(info.Holders, info.Waiters...)
			if !slices.IsSortedFunc(claims, func(a, b client.Claim) int { return int(a.Token - b.Token) }) {
				t.Errorf("List(%q): the claims of %s are not in the order of their tokens", prefix, info.Name)
			}
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("List(%q): %v, want %v", prefix, got, want)
		}
	}

	checkSizes("", sizes)
	checkSizes("big", map[string]int{"big/one": 7000, "big/two": 4999, "big/two/three": 1})
	checkSizes("big/", map[string]int{"big/one": 7000, "big/two": 4999, "big/two/three": 1})
	checkSizes("big/two", map[string]int{"big/two": 4999, "big/two/three": 1})
	checkSizes("big/two/", map[string]int{"big/two/three": 1})
	checkSizes("m", map[string]int{"many": 6000})
	checkSizes("none", map[string]int{})

	if info, err := c.Inspect(t.Context(), "big/one"); err != nil || len(info.Waiters) != 6999 {
		t.Errorf("Inspect: %d waiters, %v, want 6999", len(info.Waiters), err)
	}
}
