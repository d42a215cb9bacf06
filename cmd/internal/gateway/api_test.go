package gateway_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestForeignRequests(t *testing.T) {
	a := startAPIInMember(t, startMember(t))

	a.want(421, "GET /v1/locks", "", "Host: evil.example")
	a.want(200, "GET /v1/locks", "", "Host: Locks.example:2382")
	a.want(200, "GET /v1/locks", "", "Host: localhost")
	a.want(403, "POST /v1/locks/a", "", "Origin: https://evil.example")
	a.want(403, "POST /v1/locks/a", "", "Sec-Fetch-Site: cross-site")

	a.want(422, "POST /v1/locks/a?ttl=61", "")
	if r := a.want(422, "POST /v1/locks/a?tll=60", ""); !strings.Contains(r.text("detail"), "query.tll: unknown") {
		t.Errorf("a misspelled parameter: %s", r.body)
	}
	a.want(400, "POST /v1/locks/a", "ttl=60") // as curl -d sends it

	// A path that is cleaned up by a redirect would become a GET of another lock, with a 200.
	for _, lock := range []string{
		"a%23b", "a//b", "a/", "a/../b", "a/%2e%2e/b", "../locks", "./a", "a/@/b", "a%00b", "%ff", "", strings.Repeat("a", 256), "a%0Ab",
	} {
		if r := a.send("POST /v1/locks/"+lock+"?ttl=60", ""); r.status != 400 {
			t.Errorf("lock %.20q: got %d %s, want a refusal", lock, r.status, r.body)
		}
	}

	for _, lock := range []string{"a%20b", "a%2Fb", "%C3%A9/%F0%9F%94%92", "100%25", "a+b", "a%3Fb=c", "...", strings.Repeat("a", 255)} {
		held := a.take(lock, "ttl=60")
		a.write(204, "PUT /v1/kv/"+lock+"?key=%00%2F", "v", held)
		a.want(204, "DELETE /v1/locks/"+lock, "", held)
	}
	a.want(400, "POST /v1/locks/a?labels==x", "")
}

func TestInspectAndBreak(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	held := a.take("a/1", "ttl=60&owner=me&reason=test")
	a.take("a/2", "")
	a.take("b", "")

	one := a.want(200, "GET /v1/locks/a/1", "")
	for _, want := range []string{`"owner":"me"`, `"kind":"hold","reason":"test"`, `"ttl_left_seconds":`, "not tied to a process"} {
		if !strings.Contains(one.body, want) {
			t.Errorf("got %s, want it to contain %s", one.body, want)
		}
	}

	page := a.want(200, "GET /v1/locks?prefix=a/&limit=1", "")
	if page.text("next") != "a/1" || strings.Contains(page.body, "a/2") {
		t.Errorf("first page: %s", page.body)
	}
	last := a.want(200, "GET /v1/locks?prefix=a/&limit=1&after=a/1", "")
	if strings.Contains(last.body, "next") || !strings.Contains(last.body, "a/2") {
		t.Errorf("last page: %s", last.body)
	}

	_, token, _ := strings.Cut(held, "#")
	if r := a.want(200, "POST /v1/break/a/1?token="+token, ""); r.text("owner") != "me" || !strings.Contains(r.body, "Redis") {
		t.Errorf("break: %s", r.body)
	}
	a.want(409, "POST /v1/break/a/1?token="+token, "")
	a.write(409, "PUT /v1/kv/a/1?key=k", "late", held)
}

// The server does not wait for callers that announce a body and do not send it.
func TestSlowBodies(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	held := a.take("a", "ttl=60")

	var open []net.Conn
	for _, what := range []string{"POST /v1/locks/b", "PUT /v1/kv/a?key=k"} {
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", strings.TrimPrefix(a.url, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: localhost\r\n%s\r\nContent-Length: 1000\r\n\r\nslow", what, held)
		open = append(open, conn)
	}

	for _, conn := range open {
		if err := conn.SetReadDeadline(time.Now().Add(require.Timeout)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadAll(conn); err != nil {
			t.Errorf("the connection stays open: %v", err)
		}
	}
}

// Watchers see how a lock that was taken over HTTP ends, as with any other lock.
func TestEvents(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, a.url+"/v1/events", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	lines := bufio.NewScanner(resp.Body)
	want := func(event string) {
		t.Helper()
		for lines.Scan() {
			if strings.Contains(lines.Text(), event) {
				return
			}
			if strings.Contains(lines.Text(), `"lock":"a"`) {
				t.Fatalf("got %s, want %s", lines.Text(), event)
			}
		}
		t.Fatalf("the stream ended without %s: %v", event, lines.Err())
	}

	want(`"kind":"progress"`)
	held := a.take("a", "ttl=60")
	want(`"kind":"acquired","lock":"a"`)
	a.want(200, "PUT /v1/locks/a?ttl=1", "", held, numbered(1))
	want(`"kind":"expired","lock":"a"`)

	held = a.take("a", "ttl=60")
	want(`"kind":"acquired","lock":"a"`)
	a.want(204, "DELETE /v1/locks/a", "", held)
	want(`"kind":"released","lock":"a"`)
}

// The served description is the same as the one in docs.
func TestOpenAPI(t *testing.T) {
	api, err := gateway.New(gateway.Config{Client: client.Config{Endpoints: []string{"127.0.0.1:1"}}})
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	now, err := api.OpenAPI()
	if err != nil {
		t.Fatal(err)
	}

	served := httptest.NewRecorder()
	api.ServeHTTP(served, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://localhost/openapi.yaml", nil))
	if served.Body.String() != string(now) {
		t.Errorf("GET /openapi.yaml: %d %.200s", served.Code, served.Body)
	}

	if os.Getenv("UPDATE_OPENAPI") != "" {
		if err := os.WriteFile(openAPIFile, now, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if written, err := os.ReadFile(openAPIFile); err != nil || string(written) != string(now) {
		t.Errorf("docs/reference/openapi.yaml is not what the API says (%v); "+
			"run: UPDATE_OPENAPI=1 go test -run OpenAPI ./cmd/internal/gateway", err)
	}
}
