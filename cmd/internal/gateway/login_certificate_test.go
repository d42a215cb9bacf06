package gateway_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc"
)

func TestUserWithoutPasswordMustOwnTheCertificate(t *testing.T) {
	members := startMember(t)
	enableUsers(t, members)
	anonymous := startInterceptedAPI(t, members, grpc.EmptyDialOption{})
	ann := anonymous.withCertificate("ann")
	named := func(a api, user string) api {
		a.user = user
		return a
	}

	named(ann, "ann").take("ann/a", "ttl=60")
	named(ann, "ann").want(403, "POST /v1/locks/root/a?ttl=60", "")
	ann.as("root").take("root/a", "ttl=60") // a password takes precedence

	for _, request := range []string{"GET /v1/locks/ann/a", "GET /console/lock?name=ann/a"} {
		named(ann, "ann").want(200, request, "")
		named(anonymous, "ann").want(401, request, "")

		r := named(ann, "root").want(401, request, "")
		if !strings.Contains(r.body, "the certificate belongs to") || r.header.Get("WWW-Authenticate") == "" {
			t.Errorf("%s as another user: got %q and %v, want the cause and a challenge", request, r.body, r.header)
		}
	}
}
