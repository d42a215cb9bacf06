package gateway

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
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
