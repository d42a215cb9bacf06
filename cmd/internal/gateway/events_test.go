package gateway_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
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
	return a.eventsAfter(prefix, "")
}

func (a api) eventsAfter(prefix, id string) stream {
	a.t.Helper()
	in, out := io.Pipe()
	r := httptest.NewRequestWithContext(a.t.Context(), http.MethodGet, "http://localhost/v1/events?prefix="+prefix, nil)
	r.Header.Set("Last-Event-ID", id)
	if a.user != "" {
		r.SetBasicAuth(a.user, a.password)
	}

	go func() {
		defer out.Close()
		a.handler.ServeHTTP(pipeResponse{httptest.NewRecorder(), out}, r)
	}()
	timeout := time.AfterFunc(2*require.Timeout, func() { in.Close() })
	a.t.Cleanup(func() {
		timeout.Stop()
		in.Close()
	})

	s := stream{a.t, bufio.NewScanner(in)}
	s.awaitLine(`"kind":"progress"`)
	return s
}

// awaitLine reads up to a line that contains want, and returns the lines before it.
func (s stream) awaitLine(want string) string {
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

func (a api) as(user string) api {
	a.user, a.password = user, "secret"
	return a
}

// addColleagues adds users with the rights of ann, and returns their names and root's client.
func addColleagues(t *testing.T, cluster *clustertest.Cluster, n int) (users []string, root *clientv3.Client) {
	root = newClient(t, client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"}).Etcd()
	for i := range n {
		user := fmt.Sprint("colleague", i)
		_, err := root.UserAdd(t.Context(), user, "secret")
		require.NoError(t, err)
		_, err = root.UserGrantRole(t.Context(), user, "ann")
		require.NoError(t, err)
		users = append(users, user)
	}
	return users, root
}

func TestEventsResumeAfterTheLastID(t *testing.T) {
	cluster := startMember(t)
	a := startGateway(t, cluster.Endpoints()...)
	first := a.events("")
	a.take("a", "ttl=60")
	a.take("b", "ttl=60")

	before := strings.Fields(first.awaitLine(`"lock":"a"`))
	resumed := startGateway(t, cluster.Endpoints()...).eventsAfter("", before[len(before)-1])
	if got := resumed.awaitLine(`"lock":"b"`); strings.Contains(got, `"lock"`) {
		t.Errorf("got %s before the event of b, want no other", got)
	}

	a.want(400, "GET /v1/events", "", "Last-Event-ID: 17")
}

// An EventSource reconnects after a stream has ended, but never after a status other than 200.
func TestReconnectionInAnOutage(t *testing.T) {
	cluster := startMember(t)
	cfg := client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: time.Second}
	unanswered, stopped := startGatewayFor(t, cfg), startGatewayFor(t, cfg)
	unhealthy := startAPI(t, gateway.Config{Client: cfg, Health: func() error { return errors.New("no leader") }})

	require.NoError(t, stopped.handler.Close())
	cluster.Kill(0)

	for name, a := range map[string]api{"unanswered": unanswered, "stopped": stopped, "unhealthy": unhealthy} {
		a.want(503, "GET /v1/events", "")
		got := a.want(200, "GET /v1/events", "", "Last-Event-ID: 1.2.0")
		data, failed := strings.CutPrefix(got.body, "id: 1.2.0\nevent: failed\ndata: ")
		if !failed || !strings.HasSuffix(data, "}\n\n") || (reply{body: data}).text("status") != "503" {
			t.Errorf("%s: got %q, want an event that has the cursor and the problem", name, got.body)
		}
		if kind := got.header.Get("Content-Type"); kind != "text/event-stream" {
			t.Errorf("%s: got %s, want a stream", name, kind)
		}
	}
}

func TestReadersSeeOnlyWhatTheyMay(t *testing.T) {
	cluster := startMember(t)
	nobody := startGateway(t, cluster.Endpoints()...)
	root, ann, impostor := nobody.as("root"), nobody.as("ann"), nobody.as("root")
	impostor.password = "anything goes while there are no users"
	early := impostor.events("")

	enableUsers(t, cluster)
	users, admin := addColleagues(t, cluster, 2)
	nobody.want(401, "GET /v1/events", "")
	ann.want(403, "GET /v1/events", "")

	revoked, renamed, kept := ann.events("ann/"), ann.as(users[0]).events("ann/"), ann.as(users[1]).events("ann/")
	root.take("bob/a", "ttl=60")
	root.take("ann/first", "ttl=60")
	for _, s := range []stream{revoked, renamed, kept} {
		if got := s.awaitLine("ann/first"); strings.Contains(got, "bob") {
			t.Errorf("a reader of ann/ sees %s", got)
		}
	}

	_, err := admin.UserRevokeRole(t.Context(), "ann", "ann")
	require.NoError(t, err)
	_, err = admin.UserChangePassword(t.Context(), users[0], "new")
	require.NoError(t, err)
	root.take("ann/second", "ttl=60")
	kept.awaitLine("ann/second")
	for i, s := range []stream{early, revoked, renamed} {
		if got := s.awaitLine("event: failed"); strings.Contains(got, `"lock"`) {
			t.Errorf("reader %d sees %s without the right to it", i, got)
		}
	}
}

func TestOneUserGetsHalfOfTheStreams(t *testing.T) {
	cluster := startMember(t)
	enableUsers(t, cluster)
	a := startGateway(t, cluster.Endpoints()...)
	a.handler.SetMaxFollowers(4)

	for range 3 {
		a.as("ann").want(403, "GET /v1/events", "") // does not count against the quota
	}

	a.as("ann").events("ann/")
	a.as("ann").events("ann/")
	a.as("ann").want(503, "GET /v1/events?prefix=ann/", "")
	a.as("root").events("")
}

// leavingReader is the response to a reader that leaves at the first event.
type leavingReader struct {
	*httptest.ResponseRecorder
	hangUp context.CancelFunc
	err    error
}

func (w leavingReader) Write(text []byte) (int, error) {
	w.hangUp()
	return len(text), w.err
}

// A stream frees its slot in the quota whether its request is canceled or a write fails.
func TestEndedStreamsFreeTheirSlots(t *testing.T) {
	t.Parallel()
	a := startAPIInMember(t, startMember(t))
	a.handler.SetMaxFollowers(1)

	for i, writeErr := range []error{nil, io.ErrClosedPipe, nil} {
		ctx, hangUp := context.WithCancel(t.Context())
		w := leavingReader{httptest.NewRecorder(), hangUp, writeErr}
		a.handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/v1/events", nil))
		if w.Code != http.StatusOK {
			t.Fatalf("stream %d: got %d, want 200", i, w.Code)
		}
	}
}
