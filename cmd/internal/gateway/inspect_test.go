package gateway_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// putAll puts n keys, 100 in a transaction.
func putAll(t testing.TB, etcd *clientv3.Client, n int, pair func(i int) (key, value string)) {
	t.Helper()
	for from := 0; from < n; from += 100 {
		var puts []clientv3.Op
		for i := from; i < min(from+100, n); i++ {
			puts = append(puts, clientv3.OpPut(pair(i)))
		}
		if _, err := etcd.Txn(t.Context()).Then(puts...).Commit(); err != nil {
			t.Fatal(err)
		}
	}
}

// onRead calls f with each page that a client reads.
func onRead(f func(*pb.RangeResponse)) []grpc.DialOption {
	return grpcfault.Intercept(func(ctx context.Context, method string, req, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := invoke(ctx, method, req, reply, conn, opts...)
		if page, ok := reply.(*pb.RangeResponse); ok && err == nil {
			f(page)
		}
		return err
	})
}

// page is a page of locks or of records.
type page struct {
	Locks   []diagnose.Lock
	Records []struct{ Key string }
	Next    string
}

// pages requests all pages of a list, and returns the names or keys in them.
func (a api) pages(what string, headers ...string) (names []string, largest int) {
	a.t.Helper()
	for after := ""; ; {
		body := a.want(200, what+"&after="+after, "", headers...).body
		var p page
		if err := json.Unmarshal([]byte(body), &p); err != nil {
			a.t.Fatal(err)
		}

		for _, l := range p.Locks {
			names = append(names, l.Name)
		}
		for _, r := range p.Records {
			names = append(names, r.Key)
		}
		largest = max(largest, len(body))

		if p.Next == "" {
			return names, largest
		}
		after = p.Next
	}
}

func TestPagesDoNotReadWhatCameBefore(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	const locks = 3000
	putAll(t, etcd, locks, func(i int) (string, string) { return fmt.Sprintf("fencelock/lock/n/%04d/@/1", i), "" })

	var read atomic.Int64
	options := onRead(func(page *pb.RangeResponse) { read.Add(int64(len(page.Kvs))) })
	a := startGatewayFor(t, client.Config{Endpoints: cluster.Endpoints(), DialOptions: options})

	names, _ := a.pages("GET /v1/locks?prefix=n/&limit=50")
	for i, name := range names {
		if want := fmt.Sprintf("n/%04d", i); name != want {
			t.Fatalf("lock %d: got %s, want %s", i, name, want)
		}
	}
	if len(names) != locks || read.Load() < locks || read.Load() > 5*locks {
		t.Errorf("got %d locks by reading %d keys, want %d by reading at most five times as many", len(names), read.Load(), locks)
	}

	for after, want := range map[string]int{"a": 1, "z": 0} { // outside of the prefix
		if got := strings.Count(a.want(200, "GET /v1/locks?prefix=n/&limit=1&after="+after, "").body, `"name"`); got != want {
			t.Errorf("after %s: got %d locks, want %d", after, got, want)
		}
	}
}

// What one user has stored neither breaks the list for others, nor makes an answer huge.
func TestGarbageInTheStore(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	huge := strings.Repeat("x", 500_000)
	for key, value := range map[string]string{
		"lock/a/time/@/1":        `{"since":"2026-01-02T03:04:05+24:00"}`,
		"lock/a/huge/@/1":        keys.ClaimValue{Claimant: keys.Claimant{Owner: huge, Labels: map[string]string{"k": huge}}}.Encode(),
		"lock/a/key/@/" + huge:   "",
		"lock/a/" + huge + "/@/": "",
		"lock/a//@/1":            "",
		"fence/a/fence":          huge,
		"semaphore/a/s/@limit":   "-1",
		"semaphore/a/s/@/1":      "",
		"lock/b/@/1":             "",
	} {
		_, err := etcd.Put(t.Context(), "fencelock/"+key, value)
		require.NoError(t, err)
	}
	claim := keys.ClaimValue{Claimant: keys.Claimant{Owner: huge[:1000]}}.Encode()
	putAll(t, etcd, 3000, func(i int) (string, string) { return fmt.Sprint("fencelock/lock/a/long/@/", i), claim })

	a := startGateway(t, cluster.Endpoints()...)
	names, largest := a.pages("GET /v1/locks?limit=1000")
	if got, want := strings.Join(names, " "), "a/huge a/key a/long a/time b"; got != want || largest > 2<<20 {
		t.Errorf("got %.200s in pages of up to %d bytes, want %s and at most 2 MiB", got, largest, want)
	}

	var long diagnose.Lock
	require.NoError(t, json.Unmarshal([]byte(a.want(200, "GET /v1/locks/a/long", "").body), &long))
	if long.Omitted == 0 || len(long.Holders)+len(long.Waiters)+long.Omitted != 3000 {
		t.Errorf("got %d waiters and %d more, want some of 2999", len(long.Waiters), long.Omitted)
	}

	a.want(200, "GET /v1/locks/a/s?semaphore=true", "")
	a.want(409, "POST /v1/locks/a/s?limit=2", "")
	for what, want := range map[string]string{
		"GET /v1/locks/a/huge":       "xx…",
		"GET /v1/locks/a/key":        "no lease",
		"GET /v1/locks/a/fence":      "not a fence value",
		"POST /v1/locks/a/s?limit=2": "is not a number from 1 to",
	} {
		if r := a.send(what, ""); !strings.Contains(r.body, want) || len(r.body) > 10_000 {
			t.Errorf("%s: got %d bytes, want a short answer with %q: %.300s", what, len(r.body), want, r.body)
		}
	}
}

func TestPagesOfRecords(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	held := a.take("a", "ttl=60")
	for _, key := range strings.Fields("j k1 k2 k3 k4 k5 k6 l") {
		a.write(204, "PUT /v1/kv/a?key="+key, strings.Repeat("x", 1<<20-1), held)
	}

	a.want(413, "GET /v1/records/a", "", held)
	for _, limit := range []string{"2", "100"} {
		names, largest := a.pages("GET /v1/records/a?prefix=k&limit="+limit, held)
		if got, want := strings.Join(names, " "), "k1 k2 k3 k4 k5 k6"; got != want || largest > 7<<20 {
			t.Errorf("limit %s: got %s in pages of up to %d bytes, want %s and at most 7 MiB", limit, got, largest, want)
		}
	}

	a.want(204, "DELETE /v1/locks/a", "", held)
	a.want(409, "GET /v1/records/a?limit=1", "", held)
}

// A panic fails its request, is logged, and leaves the process alive.
func TestPanics(t *testing.T) {
	cluster := startMember(t)
	options := onRead(func(*pb.RangeResponse) { panic("boom") })
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	a := startGatewayFor(t, client.Config{Endpoints: cluster.Endpoints(), DialOptions: options, Logger: logger})

	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://localhost/v1/locks", nil))
	if w.Code != http.StatusInternalServerError || !strings.Contains(w.Body.String(), "boom") {
		t.Errorf("got %d %s, want 500 and the panic", w.Code, w.Body)
	}
	if n := strings.Count(log.String(), "panic in the HTTP API"); n != 1 || !strings.Contains(log.String(), "inspect_test.go") {
		t.Errorf("got %d panics in the log, want one with its stack: %s", n, log.String())
	}

	a.take("a", "")
}
