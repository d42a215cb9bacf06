package gateway_test

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestNoAnswerMayBeCached(t *testing.T) {
	cfg := client.Config{Endpoints: startMember(t).Endpoints()}
	pages, err := console.New(console.Config{Client: cfg})
	require.NoError(t, err)
	defer pages.Close()
	handler, err := gateway.New(gateway.Config{Client: cfg, Console: pages})
	require.NoError(t, err)
	defer handler.Close()
	checked := checkResponses(t, handler)
	server := httptest.NewServer(checked)
	defer server.Close()
	a := api{t: t, handler: checked, url: server.URL}

	wantNoStore := func(what string, header http.Header) {
		t.Helper()
		if got := header.Values("Cache-Control"); !slices.Equal(got, []string{"no-store"}) {
			t.Errorf("%s: got Cache-Control %q, want no-store", what, got)
		}
	}

	held := a.take("a", "ttl=60")
	for _, c := range []struct {
		status  int
		request string
		headers []string
	}{
		{204, "GET /v1/verify/a", []string{held}},
		{409, "GET /v1/verify/a", []string{held + "/shared"}},
		{428, "GET /v1/verify/a", nil},
		{404, "GET /v1/kv/a?key=k", []string{held}},
		{204, "PUT /v1/kv/a?key=k", []string{held, "Fence-Revision: 0"}},
		{200, "GET /v1/kv/a?key=k", []string{held}},
		{200, "HEAD /v1/locks/a", nil},
		{423, "POST /v1/locks/a", nil},
		{403, "POST /v1/locks/a", []string{"Sec-Fetch-Site: cross-site"}},
		{400, "GET /v1/locks/a//b", nil},
		{421, "GET /v1/locks", []string{"Host: other.example"}},
		{200, "GET /v1/cluster", nil},
		{404, "GET /nothing", nil},
		{200, "GET /openapi.yaml", nil},
		{303, "GET /", nil},
		{200, "GET /console", nil},
		{200, "GET /console/script.js", nil},
		{416, "GET /console/script.js", []string{"Range: bytes=99999999-"}},
	} {
		wantNoStore(c.request, a.want(c.status, c.request, "", c.headers...).header)
	}

	stream, err := server.Client().Get(server.URL + "/v1/events")
	require.NoError(t, err)
	stream.Body.Close()
	wantNoStore("a stream", stream.Header)

	require.NoError(t, handler.Close())
	wantNoStore("after Close", a.want(503, "GET /v1/locks", "").header)
}
