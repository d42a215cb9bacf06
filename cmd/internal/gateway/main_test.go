package gateway_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// startMember starts a member that grants TTLs of 1 s.
func startMember(t testing.TB) *clustertest.Cluster {
	t.Helper()
	return clustertest.StartConfig(t, clustertest.Config{Members: 1, Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond})
}

// api is the HTTP API in front of some members.
type api struct {
	t              testing.TB
	handler        checkedAPI
	url            string
	user, password string
}

// startAPIInMember starts an API as the first member of a cluster does in its own process.
func startAPIInMember(t testing.TB, members *clustertest.Cluster) api {
	t.Helper()
	toMember := client.Config{Endpoints: members.Endpoints()[:1]}
	return startAPI(t, gateway.Config{Client: toMember, Hosts: []string{"locks.example"}, Txn: hooks.Of(members.Members[0]).Txn})
}

// startGateway starts an API as a gateway of its own.
func startGateway(t testing.TB, endpoints ...string) api {
	t.Helper()
	return startGatewayFor(t, client.Config{Endpoints: endpoints})
}

func startGatewayFor(t testing.TB, cfg client.Config) api {
	t.Helper()
	return startAPI(t, gateway.Config{Client: cfg, Hosts: []string{"locks.example"}})
}

// startAPI starts an API, which hedges only if it has several endpoints. On a slow machine, a duplicate would
// add to the requests that a test counts, and turn the refusal of a write into an unknown outcome.
func startAPI(t testing.TB, cfg gateway.Config) api {
	t.Helper()
	handler, err := gateway.New(cfg)
	if err != nil {
		t.Fatalf("new API: %v", err)
	}
	handler.SetHedging(len(cfg.Client.Endpoints) > 1)

	checked := checkResponses(t, handler)
	server := httptest.NewServer(checked)
	t.Cleanup(func() {
		server.CloseClientConnections()
		if err := handler.Close(); err != nil {
			t.Errorf("close the API: %v", err)
		}
		server.Close()
	})
	return api{t: t, handler: checked, url: server.URL}
}

// reply is a response with its whole body.
type reply struct {
	status int
	header http.Header
	body   string
}

// text returns a field of a JSON response.
func (r reply) text(field string) string {
	var all map[string]any
	_ = json.Unmarshal([]byte(r.body), &all)
	return fmt.Sprint(all[field])
}

// send sends "METHOD /path?query", with headers "Name: value".
func (a api) send(what, body string, headers ...string) reply {
	a.t.Helper()
	r, err := a.try(context.Background(), what, body, headers...)
	if err != nil {
		a.t.Fatalf("%s: %v", what, err)
	}
	return r
}

func (a api) try(ctx context.Context, what, body string, headers ...string) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, require.Timeout)
	defer cancel()

	method, path, _ := strings.Cut(what, " ")
	req, err := http.NewRequestWithContext(ctx, method, a.url+path, strings.NewReader(body))
	if err != nil {
		return reply{}, err
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
		if name == "Host" {
			req.Host = value
		}
	}
	if a.user != "" {
		req.SetBasicAuth(a.user, a.password)
	}

	resp, err := http.DefaultTransport.RoundTrip(req)
	if err != nil {
		return reply{}, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return reply{resp.StatusCode, resp.Header, string(text)}, err
}

// want sends a request and checks the status of the response.
func (a api) want(status int, what, body string, headers ...string) reply {
	a.t.Helper()
	r := a.send(what, body, headers...)
	if r.status != status {
		a.t.Fatalf("%s: got %d, want %d: %s", what, r.status, status, r.body)
	}
	return r
}

// take takes a free lock, and returns the header with its sequencer.
func (a api) take(lock, query string) string {
	a.t.Helper()
	return "Fencing-Token: " + a.want(200, "POST /v1/locks/"+lock+"?"+query, "").header.Get("Fencing-Token")
}

func revisionIn(r reply) string { return "Fence-Revision: " + r.header.Get("Fence-Revision") }

// write is like want for a write of a record, which it reads first to get the revision. If the read is refused, it sends 0.
func (a api) write(status int, what, body, held string) reply {
	a.t.Helper()
	return a.want(status, what, body, held, a.revisionFor(what, held))
}

func (a api) revisionFor(write, held string) string {
	a.t.Helper()
	_, record, _ := strings.Cut(write, " ")
	return "Fence-Revision: " + cmp.Or(a.send("GET "+record, "", held).header.Get("Fence-Revision"), "0")
}

// sendAsync sends a request that waits, in a goroutine.
func (a api) sendAsync(ctx context.Context, what string, headers ...string) <-chan reply {
	got := make(chan reply, 1)
	go func() {
		r, err := a.try(ctx, what, "", headers...)
		if err != nil {
			r.body = err.Error()
		}
		got <- r
	}()
	return got
}

func awaitReply(t testing.TB, from <-chan reply) reply {
	t.Helper()
	select {
	case r := <-from:
		return r
	case <-time.After(require.Timeout):
		t.Fatal("no answer")
		panic("unreachable")
	}
}

// awaitClaims waits until a lock has n claims.
func awaitClaims(t testing.TB, c *client.Client, lock string, n int) client.LockInfo {
	t.Helper()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()

	for deadline := time.Now().Add(require.Timeout); ; <-tick.C {
		info, err := c.Inspect(t.Context(), lock)
		if err != nil {
			t.Fatal(err)
		}
		if len(info.Holders)+len(info.Waiters) == n {
			return info
		}
		if time.Now().After(deadline) {
			t.Fatalf("%q has %d holders and %d waiters, want %d together", lock, len(info.Holders), len(info.Waiters), n)
		}
	}
}

func newClient(t testing.TB, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}
