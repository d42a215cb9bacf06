package gateway_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Holders and a stranger share one connection, as behind a proxy that speaks HTTP/2. The stranger's logins are slow, and
// never leave the queue. The holders renew with a JWT or a password that neither the API nor its member has seen.
func TestHoldersShareAProxyWithAStranger(t *testing.T) {
	t.Parallel()
	const requests, perConnection = 40, 4
	members, platform, root := startMemberWithIssuer(t)

	// The member would answer the stranger's logins after some seconds. Holding them here makes the test independent of time.
	var slow, asked atomic.Int64
	holdSlowLogins := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		next grpc.UnaryInvoker, o ...grpc.CallOption) error {
		md, _ := metadata.FromOutgoingContext(ctx)
		switch {
		case path.Base(method) != "Authenticate":
		case md[keys.LoginAtOnce] != nil:
			defer asked.Add(1)
		default:
			if slow.Add(1) > perConnection {
				t.Errorf("got more than %d slow logins under way", perConnection)
			}
			defer slow.Add(-1)
			<-ctx.Done()
		}
		return next(ctx, method, req, reply, cc, o...)
	}
	options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(holdSlowLogins)}
	web := startAPI(t, gateway.Config{Client: client.Config{Endpoints: members.Endpoints(), DialOptions: options}})
	viaProxy := func(ctx context.Context, method, target, user, password string) *httptest.ResponseRecorder {
		r := httptest.NewRequestWithContext(ctx, method, "http://127.0.0.1"+target, nil)
		r.RemoteAddr = "127.0.0.1:1"
		r.SetBasicAuth(user, password)
		w := httptest.NewRecorder()
		web.handler.ServeHTTP(w, r)
		return w
	}

	elsewhere := startGateway(t, members.Endpoints()...)
	byPassword, byJWT := elsewhere.as("ann"), elsewhere.as(workloadUser)
	byJWT.password = platform.JWT(workload, time.Hour)
	ofAnn, ofWorkload := byPassword.openSession("ttl=60&prefix=ann/"), byJWT.openSession("ttl=60&prefix=ann/")
	require.Must(root.Etcd().UserChangePassword(t.Context(), "ann", "unseen"))(t)

	ctx, stop := context.WithCancel(t.Context())
	var stranger sync.WaitGroup
	defer stranger.Wait()
	defer stop()
	unsigned := byJWT.password[:strings.LastIndex(byJWT.password, ".")]
	for i := range requests {
		forged := fmt.Sprintf("%s.%08d", unsigned, i)
		login := [][2]string{{"", forged}, {workloadUser, forged}, {"ann", forged}, {"ann", fmt.Sprint("guess", i)}}[i%4]
		stranger.Go(func() {
			if w := viaProxy(ctx, http.MethodPut, fmt.Sprintf("/v1/sessions/%x", i+1), login[0], login[1]); w.Code == 200 && ctx.Err() == nil {
				t.Errorf("the stranger got %s", w.Body)
			}
		})
	}
	require.Eventually(t, require.Timeout, time.Millisecond, "the stranger's logins fill the queue", func() bool {
		return asked.Load() >= requests && slow.Load() == perConnection
	})

	renew := func(what string, s session, user, password string, want int) {
		t.Helper()
		if w := viaProxy(t.Context(), http.MethodPut, s.path(), user, password); w.Code != want {
			t.Errorf("%s: got %d %s, want %d", what, w.Code, w.Body, want)
		}
	}
	renew("the next JWT", ofWorkload, "", platform.JWT(workload, 2*time.Hour), 200)
	renew("the next JWT as a password", ofWorkload, workloadUser, platform.JWT(workload, 3*time.Hour), 200)
	renew("a password", ofAnn, "ann", "unseen", 200)
	renew("a wrong password with a session", ofAnn, "ann", "wrong", 401)

	platform.Rotate()
	renew("a JWT with a new key", ofWorkload, "", platform.JWT(workload, time.Hour), 200)
}
