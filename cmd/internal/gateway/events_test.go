package gateway_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/test/require"
)

// pipeResponse is a response without any buffer: the handler blocks until the test reads.
type pipeResponse struct {
	*httptest.ResponseRecorder
	out *io.PipeWriter
}

func (w pipeResponse) Write(text []byte) (int, error) { return w.out.Write(text) }

// stream is the reader's end of /v1/events.
type stream struct {
	t     testing.TB
	lines *bufio.Scanner
}

// events opens a stream, and reads its first event.
func (a api) events(prefix string) stream {
	a.t.Helper()
	in, out := io.Pipe()
	r := httptest.NewRequestWithContext(a.t.Context(), http.MethodGet, "http://localhost/v1/events?prefix="+prefix, nil)
	if a.user != "" {
		r.SetBasicAuth(a.user, a.password)
	}
	go func() {
		defer out.Close()
		a.handler.ServeHTTP(pipeResponse{httptest.NewRecorder(), out}, r)
	}()
	timeout := time.AfterFunc(2*limit, func() { in.Close() })
	a.t.Cleanup(func() {
		timeout.Stop()
		in.Close()
	})
	s := stream{a.t, bufio.NewScanner(in)}
	s.until("event: alive")
	return s
}

// until reads up to a line that contains want, and returns the lines before it.
func (s stream) until(want string) string {
	s.t.Helper()
	var before strings.Builder
	for s.lines.Scan() {
		if strings.Contains(s.lines.Text(), want) {
			return before.String()
		}
		before.WriteString(s.lines.Text() + "\n")
	}
	s.t.Fatalf("the stream ended without %s: %v; it ends with: %s", want, s.lines.Err(), before.String()[max(before.Len()-500, 0):])
	return ""
}

func watchesInProcess() int {
	stacks := make([]byte, 1<<24)
	return strings.Count(string(stacks[:runtime.Stack(stacks, true)]), ").serveSubstream(")
}

// Readers share a watch. One that does not read holds up nobody, and is told
// that it has missed events.
func TestReaderThatFallsBehind(t *testing.T) {
	cluster := oneMember(t)
	a := serve(t, cluster.Endpoints()...)
	before := watchesInProcess()
	fast := a.events("")
	var stuck []stream
	for range 20 {
		stuck = append(stuck, a.events(""))
	}
	a.take("first", "")
	fast.until(`"lock":"first"`)
	if n := watchesInProcess() - before; n > 5 { // requests for locks may watch, too
		t.Errorf("21 readers have %d watches, want one", n)
	}
	const rounds, locks = 50, 100 // of 1 kB each, which is more than a reader may fall behind
	claim := keys.ClaimValue{Owner: strings.Repeat("x", 1000)}.Encode()
	etcd := cluster.Client(t)
	for round := range rounds {
		putAll(t, etcd, locks, func(i int) (string, string) { return fmt.Sprintf("fencelock/lock/load/%d/%d/@/1", round, i), claim })
		if got := strings.Count(fast.until(fmt.Sprintf(`"load/%d/%d"`, round, locks-1)), `"lock":"load/`); got != locks-1 {
			t.Fatalf("round %d: the fast reader got %d events before the last, want %d", round, got, locks-1)
		}
	}
	for _, s := range stuck {
		s.until("event: failed")
		s.until("fell behind")
		for s.lines.Scan() {
			if s.lines.Text() != "" {
				t.Errorf("after the failure: got %s, want the end of the stream", s.lines.Text())
			}
		}
	}
}

func TestReadersSeeOnlyWhatTheyMay(t *testing.T) {
	cluster := oneMember(t)
	nobody := serve(t, cluster.Endpoints()...)
	root, ann, impostor := nobody, nobody, nobody
	root.user, root.password = "root", "secret"
	ann.user, ann.password = "ann", "secret"
	impostor.user, impostor.password = "root", "anything goes while there are no users"
	early := impostor.events("")
	enableUsers(t, cluster)
	all := root.events("")
	early.until("event: failed")
	root.take("bob/later", "")
	all.until("bob/later") // it has not shared the impostor's watch
	for _, refused := range []api{nobody, ann} {
		if got := refused.events("").until("event: failed"); strings.Contains(got, "bob") {
			t.Errorf("user %q sees %s", refused.user, got)
		}
	}

	own := ann.events("ann/")
	ann.take("ann/first", "")
	own.until("ann/first")
	admin := newClient(t, client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"})
	_, err := core.Of(admin).Etcd().UserRevokeRole(t.Context(), "ann", "ann")
	require.NoError(t, err)
	ann.events("ann/").until("event: failed")
	own.until("event: failed")
}

// slowScans delays each page of a scan for a second, or until hurry ends.
type slowScans struct {
	clientv3.KV
	hurry context.Context
}

func (kv slowScans) Do(ctx context.Context, op clientv3.Op) (clientv3.OpResponse, error) {
	select {
	case <-time.After(time.Second):
	case <-kv.hurry.Done():
	}
	return kv.KV.Do(ctx, op)
}

// No change after the first event is lost, however long the watch takes to begin.
func TestChangeRightAfterAlive(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	hurry, changed := context.WithCancel(t.Context())
	defer changed()
	etcd.KV = slowScans{etcd.KV, hurry}
	handler, err := gateway.New(gateway.Config{Client: client.Config{Etcd: etcd}})
	require.NoError(t, err)
	t.Cleanup(func() { handler.Close() })
	direct := serve(t, cluster.Endpoints()...)
	direct.take("connected", "")
	slow := direct
	slow.handler = handler

	events := slow.events("")
	direct.take("a", "")
	changed()
	events.until(`"lock":"a"`)
	if !strings.Contains(events.lines.Text(), "acquired") {
		t.Errorf("got %s as the lock's first event, want that it was acquired", events.lines.Text())
	}
}
