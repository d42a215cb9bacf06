package gateway

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/internal/engine/conn"
)

// oneUser accepts one password, after a second.
type oneUser struct {
	clientv3.Auth
	checks *atomic.Int64
}

func (u oneUser) Authenticate(ctx context.Context, _, password string) (*clientv3.AuthenticateResponse, error) {
	u.checks.Add(1)
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if password != "secret" {
		return nil, rpctypes.ErrAuthFailed
	}
	return &clientv3.AuthenticateResponse{Token: "token"}, nil
}

func TestRequestsShareALogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var checks atomic.Int64
		l := newLogins(&clientv3.Client{Auth: oneUser{checks: &checks}})
		logIn := func(password string, want error, wantChecks int64) {
			t.Helper()
			var requests sync.WaitGroup
			for range 10 {
				requests.Go(func() {
					if _, err := l.token(t.Context(), "127.0.0.1:80", "ann", password); !errors.Is(err, want) {
						t.Errorf("%s: got %v, want %v", password, err, want)
					}
				})
			}
			requests.Wait()
			if got := checks.Swap(0); got != wantChecks {
				t.Errorf("%s: got %d checks, want %d", password, got, wantChecks)
			}
		}
		logIn("guess", rpctypes.ErrAuthFailed, 1)
		logIn("secret", nil, 1)
		logIn("secret", nil, 0)

		// The request that logs in for the others hangs up.
		time.Sleep(loginTTL + time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		go func() { _, _ = l.token(ctx, "127.0.0.1:81", "ann", "secret") }()
		synctest.Wait()
		logIn("secret", nil, 2)
	})
}

// outage is a cluster that answers logins only while it has a quorum.
type outage struct {
	clientv3.Auth
	clientv3.Cluster
	quorum   bool
	password string // and the only valid token
}

func (o *outage) Authenticate(ctx context.Context, _, password string) (*clientv3.AuthenticateResponse, error) {
	if !o.quorum {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if password != o.password {
		return nil, rpctypes.ErrAuthFailed
	}
	return &clientv3.AuthenticateResponse{Token: password}, nil
}

func (o *outage) MemberList(ctx context.Context, _ ...clientv3.OpOption) (*clientv3.MemberListResponse, error) {
	if callerOf(ctx).token != o.password {
		return nil, rpctypes.ErrInvalidAuthToken
	}
	return &clientv3.MemberListResponse{}, nil
}

// Without a quorum, only a viewer who was logged in gets a token, and only while its password is valid.
func TestLoginsWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := &outage{quorum: true, password: "old"}
		l := newLogins(&clientv3.Client{Auth: cluster, Cluster: cluster})
		try := func(logIn func(context.Context, string, string, string) (string, error), user, password string, want error) {
			t.Helper()
			time.Sleep(loginTTL + time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), loginTimeout)
			defer cancel()
			if token, err := logIn(ctx, "127.0.0.1:80", user, password); !errors.Is(err, want) || (token == "") != (want != nil) {
				t.Errorf("%s with %s: got %q and %v, want %v", user, password, token, err, want)
			}
		}
		try(l.viewerToken, "ann", "old", nil)

		cluster.quorum = false
		try(l.token, "ann", "old", context.DeadlineExceeded)
		try(l.viewerToken, "ann", "old", nil)
		try(l.viewerToken, "ann", "guess", context.DeadlineExceeded)
		try(l.viewerToken, "ben", "old", context.DeadlineExceeded)

		cluster.password = "new"
		try(l.viewerToken, "ann", "old", context.DeadlineExceeded)
		cluster.quorum = true
		try(l.viewerToken, "ann", "old", rpctypes.ErrAuthFailed)
		try(l.viewerToken, "ann", "new", nil)
	})
}

// shortLogins issues JWTs that last for eight seconds.
type shortLogins struct{ clientv3.Auth }

func (shortLogins) Authenticate(context.Context, string, string) (*clientv3.AuthenticateResponse, error) {
	claims := fmt.Appendf(nil, `{"exp":%d}`, time.Now().Unix()+8)
	return &clientv3.AuthenticateResponse{Token: "header." + base64.RawURLEncoding.EncodeToString(claims) + ".signature"}, nil
}

func TestRequestOutlastsItsToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLogins(&clientv3.Client{Auth: shortLogins{}})
		token, err := l.token(t.Context(), "127.0.0.1:80", "ann", "secret")
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := l.keepLoggedIn(t.Context(), caller{user: "ann", token: token}, "ann", "secret")
		defer stop()
		for second := range 60 {
			sent, _ := metadata.FromOutgoingContext(ctx)
			if tokens := sent.Get(rpctypes.TokenFieldNameGRPC); len(tokens) != 1 || conn.TokenLifetime(tokens[0]) < time.Second {
				t.Fatalf("after %d s: got the tokens %q, want one that is valid", second, tokens)
			}
			time.Sleep(time.Second)
		}
	})
}
