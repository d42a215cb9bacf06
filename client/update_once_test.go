package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func requestOf(id, input string) kv.Request {
	return kv.Request{ID: id, Lock: "a", Input: []byte(input), Remember: time.Hour}
}

func pay(ctx context.Context, txs kv.Txs) ([]byte, error) {
	return []byte("paid"), move("a", "b")(ctx, txs)
}

func decline(context.Context, kv.Txs) ([]byte, error) { return []byte("declined"), nil }

func wantOutcome(t *testing.T, c *client.Client, req kv.Request, fn func(context.Context, kv.Txs) ([]byte, error), result string, repeat bool) {
	t.Helper()
	got, err := c.UpdateOnce(t.Context(), []string{"b", "a"}, req, fn)
	if err != nil || string(got.Result) != result || got.Repeat != repeat {
		t.Errorf("%s: got %q, repeat %v, %v, want %q, repeat %v", req.ID, got.Result, got.Repeat, err, result, repeat)
	}
}

func TestUpdateOnceKeepsItsOutcome(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, etcd := newClient(t, cluster, "a"), cluster.Client(t)

	for _, path := range []string{"locked", "unlocked"} { // the locks have no fences at first
		wantOutcome(t, c, requestOf(path+" decline", "1"), decline, "declined", false)
		wantOutcome(t, c, requestOf(path+" decline", "1"), pay, "declined", true)
		awaitQueue(t, etcd, "a", 0)
		awaitQueue(t, etcd, "b", 0)
	}

	before := revision(t, etcd)
	wantOutcome(t, c, requestOf("id", "1"), pay, "paid", false)
	wantOutcome(t, c, requestOf("id", "1"), pay, "paid", true)
	if _, err := c.UpdateOnce(t.Context(), []string{"a", "b"}, requestOf("id", "2"), pay); !errors.Is(err, kv.ErrIDReused) {
		t.Errorf("another input: got %v, want ErrIDReused", err)
	}
	if commits, b := revision(t, etcd)-before, readCount(t, etcd, "b"); commits != 1 || b != 1 {
		t.Errorf("got %d commits and %d transfers, want 1 and 1", commits, b)
	}

	if listed := require.Must(c.PeekList(t.Context(), "a", ""))(t); len(listed) != 1 {
		t.Errorf("got the records %v, want only the balance", listed)
	}
}

func TestRepeatPassesAHolder(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClient(t, cluster, "a")
	wantOutcome(t, c, requestOf("id", "1"), pay, "paid", false)
	locktest.MustLock(t, newClient(t, cluster, "stuck"), "b")

	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()
	if got, err := c.UpdateOnce(ctx, []string{"a", "b"}, requestOf("id", "1"), pay); err != nil || !got.Repeat {
		t.Errorf("got %+v, %v, want a repeat", got, err)
	}
}

func TestUpdateOnceStoresNoError(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, req := newClient(t, cluster, "a"), requestOf("id", "")
	req.Remember = 1500 * time.Millisecond * 1001

	for name, fn := range map[string]func(context.Context, kv.Txs) ([]byte, error){
		"an error": func(context.Context, kv.Txs) ([]byte, error) { return []byte("x"), errors.New("failed") },
		"an ignored failure": func(_ context.Context, txs kv.Txs) ([]byte, error) {
			_ = txs.Of("a").Put("", nil)
			return []byte("x"), nil
		},
		"a result that's big": func(context.Context, kv.Txs) ([]byte, error) { return make([]byte, kv.MaxResult+1), nil },
	} {
		if got, err := c.UpdateOnce(t.Context(), []string{"a"}, req, fn); err == nil || got.Result != nil {
			t.Errorf("%s: got %q, %v, want only an error", name, got.Result, err)
		}
	}
	wantOutcome(t, c, req, pay, "paid", false)

	stored := require.Must(cluster.Client(t).Get(t.Context(), "fencelock/fence/a/@/request/id"))(t).Kvs[0]
	if got := require.Must(keys.ParseRequest(stored.Value))(t).Remember; got != 1502*time.Second || stored.Lease != 0 {
		t.Errorf("got %v and the lease %d, want 1,501.5 s rounded up, and no lease", got, stored.Lease)
	}
}

func TestUpdateOnceFromManyClients(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	const clients, requests = 4, 20

	var firsts atomic.Int64
	var working sync.WaitGroup
	for i := range clients {
		c := newClient(t, cluster, fmt.Sprint("client ", i))
		working.Go(func() {
			for id := range requests {
				outcome, err := c.UpdateOnce(t.Context(), []string{"a", "b"}, requestOf(fmt.Sprint(id), ""), pay)
				if err != nil {
					t.Error(err)
				} else if !outcome.Repeat {
					firsts.Add(1)
				}
			}
		})
	}
	working.Wait()

	if got := readCount(t, cluster.Client(t), "b"); got != requests || firsts.Load() != requests {
		t.Errorf("got %d transfers, and %d calls that were no repeats, want %d", got, firsts.Load(), requests)
	}
}

func TestLimitsOfUpdateOnce(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, names := newClient(t, cluster, "a"), manyNames(kv.MaxUpdateLocks)
	largest := func(_ context.Context, txs kv.Txs) ([]byte, error) {
		for i := range kv.MaxChanges {
			_ = txs.Of(names[i%len(names)]).Put(fmt.Sprint(i), nil) // the update reports a failure
		}
		return make([]byte, kv.MaxResult), nil
	}

	for _, id := range []string{"l", "u"} { // locked, and then unlocked
		req := kv.Request{ID: strings.Repeat(id, kv.MaxRequestID), Lock: names[0], Input: make([]byte, kv.MaxInput), Remember: keys.MaxRemember}
		require.Must(c.UpdateOnce(t.Context(), names, req, largest))(t)
		if !require.Must(c.UpdateOnce(t.Context(), names, req, largest))(t).Repeat {
			t.Errorf("%s: the second call was no repeat", id)
		}
	}

	for _, req := range []kv.Request{
		{Lock: "a", Remember: time.Hour},
		{ID: strings.Repeat("i", kv.MaxRequestID+1), Lock: "a", Remember: time.Hour},
		{ID: "id", Lock: "b", Remember: time.Hour},
		{ID: "id", Lock: "a", Remember: time.Hour, Input: make([]byte, kv.MaxInput+1)},
		{ID: "id", Lock: "a"},
		{ID: "id", Lock: "a", Remember: keys.MaxRemember + 1},
	} {
		if _, err := c.UpdateOnce(t.Context(), []string{"a"}, req, decline); err == nil {
			t.Errorf("ID %q of %q, with %d bytes, for %v: got no error", req.ID, req.Lock, len(req.Input), req.Remember)
		}
	}
}

func TestPeekAllWaitsForAnUncertainUpdate(t *testing.T) {
	t.Parallel()
	f := newHedging(t, 5*time.Second)
	require.NoError(t, f.Update(t.Context(), "orders", increment))

	ctx, cancel := context.WithCancel(t.Context())
	f.faults.Set(grpcfault.All, writesRecord("orders"), func(r grpcfault.Request) error {
		cancel()
		return grpcfault.Hang(r)
	})
	if err := f.Update(ctx, "orders", increment); !errors.Is(err, client.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}

	for _, err := range f.client.PeekAll(t.Context(), "other") {
		t.Errorf("another prefix: got a record, or %v", err)
	}
	for r, err := range f.client.PeekAll(within(t, 100*time.Millisecond), "ord") {
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %q, %v, want no answer while the update may still be applied", r.Value, err)
		}
	}
	f.faults.Clear()
}
