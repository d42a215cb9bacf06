package client_test

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

// Inspect shows the token in the fence, and who raised it last.
func TestInspectShowsTheFence(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	a := member(t, cluster, "a")
	wantFence := func(what string, token fencing.Token, closed bool) {
		t.Helper()
		info, err := a.Inspect(t.Context(), "orders")
		if err != nil || info.Fence != token || info.FenceClosed != closed {
			t.Errorf("%s: fence %v, closed %t, %v, want %v, %t", what,
				info.Fence, info.FenceClosed, err, token, closed)
		}
	}
	reader := share(t, a, "orders")
	wantFence("before the first fenced operation", 0, false)
	if _, err := reader.KV().Get(t.Context(), "k"); err != nil {
		t.Fatal(err)
	}
	wantFence("a shared holder has read", 0, false)
	unlock(t, reader)
	l := hold(t, a, "orders")
	if err := put(l); err != nil {
		t.Fatal(err)
	}
	wantFence("an exclusive holder has written", l.Token(), false)
	breakLock(t, a, "orders", l.Token())
	wantFence("it was broken", l.Token(), true)

	if _, err := etcd.Put(t.Context(), "fencelock/fence/orders", "7"); err != nil {
		t.Fatal(err)
	}
	next := hold(t, a, "orders")
	info, err := a.Inspect(t.Context(), "orders")
	if err == nil || !strings.Contains(err.Error(), `"7"`) || len(info.Holders) != 1 || info.Holders[0].Token != next.Token() {
		t.Errorf("a fence that cannot be read: %+v, %v, want an error that shows it, beside the holder", info, err)
	}
}
