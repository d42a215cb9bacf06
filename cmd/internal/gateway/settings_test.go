package gateway_test

import (
	"context"
	"net"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/hooks"
)

func TestRequestForAnotherNamespace(t *testing.T) {
	t.Parallel()
	a := startGatewayFor(t, client.Config{Endpoints: startMember(t).Endpoints(), Namespace: "a b"})

	for _, other := range []string{"fencelock%2F", "a", "a+b%2Fc", "%"} {
		header := "Fencelock-Namespace: " + other
		if got := a.want(http.StatusOK, "GET /v1/cluster", "", header).text("namespace"); got != "a b/" {
			t.Errorf("got the namespace %q, want %q", got, "a b/")
		}
		refusal := a.want(http.StatusServiceUnavailable, "POST /v1/locks/x", "", header)
		if got := refusal.text("type"); !strings.HasSuffix(got, "#namespace") {
			t.Errorf("%s: got the problem %s, want #namespace", header, got)
		}
	}

	a.want(http.StatusOK, "POST /v1/locks/x", "", "Fencelock-Namespace: a%20b%2F")
	a.want(http.StatusOK, "POST /v1/locks/y", "", "Fencelock-Namespace: a+b")
}

func TestLoginsAreNotPassedOnUnencrypted(t *testing.T) {
	t.Parallel()
	members := startMember(t)
	far := func(endpoint string) client.Config {
		dial := func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", members.Endpoint(0))
		}
		return client.Config{Endpoints: []string{endpoint}, DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}}
	}
	const basic, bearer = "Authorization: Basic YTpi", "Authorization: Bearer a.b.c"

	bare := startGatewayFor(t, far("member.example:2379"))
	bare.want(http.StatusOK, "POST /v1/locks/anonymous", "")
	for _, login := range []string{basic, bearer} {
		for _, request := range []string{"POST /v1/locks/x", "GET /console"} {
			if got := bare.want(http.StatusForbidden, request, "", login).body; !strings.Contains(got, "http://member.example:2379") {
				t.Errorf("%s: got %s, want the endpoint with http://", request, got)
			}
		}
	}

	startGatewayFor(t, far("http://member.example:2379")).want(http.StatusOK, "POST /v1/locks/explicit", "", basic)
	own := gateway.Config{Client: far("192.0.2.1:2379"), AsMember: hooks.Of(members.Members[0]).AsMember}
	startAPI(t, own).want(http.StatusOK, "POST /v1/locks/own", "", basic)
}
