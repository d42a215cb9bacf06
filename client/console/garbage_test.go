package console

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/test/require"
)

// All pages work, and stay small, whatever users have stored.
func TestGarbageInTheStore(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	huge := strings.Repeat("x", 400_000)
	for key, value := range map[string]string{
		"semaphore/negative/limit": "-1",
		"semaphore/negative/@/1":   "{}",
		"semaphore/large/limit":    "9223372036854775807",
		"semaphore/large/@/1":      "{}",
		"lock/old/@/1":             `{"since":"0001-02-03T04:05:06Z"}`,
		"lock/huge/@/1":            keys.ClaimValue{Owner: huge, Labels: map[string]string{huge: huge}}.Encode(),
		"lock/" + huge + "/@/1":    "",
		"fence/huge":               huge,
		"fence/huge/@/refused":     huge,
	} {
		_, err := etcd.Put(t.Context(), "fencelock/"+key, value)
		require.NoError(t, err)
	}
	for i := range maxQueue/100 + 2 {
		var puts []clientv3.Op
		for j := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("fencelock/lock/long/@/", i, "-", j), ""))
		}
		_, err := etcd.Txn(t.Context()).Then(puts...).Commit()
		require.NoError(t, err)
	}
	s, err := New(Config{Client: client.Config{Endpoints: cluster.Endpoints()}})
	require.NoError(t, err)
	defer s.Close()
	for path, want := range map[string]string{
		"":                                   "0 of 0 permits",
		"/lock?kind=semaphore&name=negative": "It has no permits",
		"/lock?kind=semaphore&name=large":    "It has no permits",
		"/lock?name=old":                     "has held it",
		"/lock?name=huge":                    "no fence value",
		"/lock?name=long":                    "Show 1,188 more",
	} {
		if page := await(t, s, path, want); len(page) > 100_000 {
			t.Errorf("%s has %d bytes, want at most 100,000", path, len(page))
		}
	}

	_, err = etcd.Delete(t.Context(), "fencelock/lock/long/", clientv3.WithPrefix())
	require.NoError(t, err)
	await(t, s, "/lock?name=long", "It can be acquired immediately") // the long queue is in its history
}

// panicking is a connection whose scans panic while it is switched on.
type panicking struct {
	clientv3.KV
	on atomic.Bool
}

func (kv *panicking) Do(ctx context.Context, op clientv3.Op) (clientv3.OpResponse, error) {
	if kv.on.Load() {
		panic("boom")
	}
	return kv.KV.Do(ctx, op)
}

// lines passes each entry of a log to a channel.
type lines chan string

func (l lines) Write(text []byte) (int, error) {
	l <- string(text)
	return len(text), nil
}

// The recorder and the feed run in goroutines of their own. A panic there is logged and fails
// a page, and the next visit works.
func TestPanicsInTheBackground(t *testing.T) {
	etcd := clustertest.Start(t, 1).Client(t)
	kv := &panicking{KV: etcd.KV}
	kv.on.Store(true)
	etcd.KV = kv
	log := make(lines, 100)
	s, err := New(Config{Client: client.Config{Etcd: etcd, Logger: slog.New(slog.NewTextHandler(log, nil))}})
	require.NoError(t, err)
	defer s.Close()
	if entry := <-log; !strings.Contains(entry, "recorder.go") {
		t.Errorf("got %s, want the recorder's panic", entry)
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, Path, nil))
	if entry := <-log; w.Code != http.StatusInternalServerError || !strings.Contains(entry, "boom") {
		t.Errorf("got %d and %s, want 500 and the panic", w.Code, entry)
	}
	kv.on.Store(false)
	await(t, s, "", "Nothing is locked")
}
