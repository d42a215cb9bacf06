package conn

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing"
)

func TestOnlyARefusalIsCertain(t *testing.T) {
	for _, c := range []struct {
		err  error
		want bool
	}{
		{rpctypes.ErrNoSpace, false}, // the write that exceeds the quota is applied
		{rpctypes.ErrGRPCNoSpace, false},
		{rpctypes.ErrGRPCPermissionDenied, true},
		{status.Error(codes.ResourceExhausted, "trying to send message larger than max (3 vs. 2)"), true},
		{status.Error(codes.ResourceExhausted, "received message larger than max (3 vs. 2)"), false},
		{status.Error(codes.PermissionDenied, "a proxy's 403"), false},
		{rpctypes.ErrPermissionDenied, true},
		{rpctypes.ErrRequestTooLarge, true},
		{rpctypes.ErrLeaseNotFound, true},
		{rpctypes.ErrTimeout, false},
		{rpctypes.ErrTimeoutDueToLeaderFail, false},
		{rpctypes.ErrNoLeader, false},
		{rpctypes.ErrStopped, false},
		{rpctypes.ErrCorrupt, false},
		{status.Error(codes.Unavailable, "transport is closing"), false},
		{status.Error(codes.Canceled, ""), false},
		{status.Error(codes.Internal, ""), false},
		{status.Error(codes.Unknown, ""), false},
		{context.DeadlineExceeded, false},
		{context.Canceled, false},
		{errors.New("anything"), false},
	} {
		if got := Certain(fmt.Errorf("wrapped: %w", c.err)); got != c.want {
			t.Errorf("Certain(%v) = %v, want %v", c.err, got, c.want)
		}
	}
}

// Errors distinguish the end of the caller's context from the request's own time limit.
func TestWhoEndedTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Conn{config: Config{Endpoints: []string{"host:1"}, Timeout: time.Second}}
		bounded, cancel := c.WithTimeout(context.Background())
		defer cancel()
		<-bounded.Done()

		err := c.NoEffectError(bounded, "get", bounded.Err())
		if !errors.Is(err, fencing.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "host:1") {
			t.Errorf("own bound: got %v, want ErrUnavailable that names host:1", err)
		}

		user, cancelUser := context.WithTimeout(context.Background(), time.Second)
		defer cancelUser()
		c.config.Timeout = time.Minute
		bounded, cancel = c.WithTimeout(user)
		defer cancel()
		<-bounded.Done()

		if err := c.NoEffectError(bounded, "get", bounded.Err()); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the user's: got %v, want DeadlineExceeded", err)
		}
		err = c.WriteError(bounded, "put", bounded.Err())
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("the user's, of a write: got %v, want DeadlineExceeded and ErrUncertain", err)
		}
	})
}

// A denied TryLock passes through RefusalError twice: as a read of the queue, and as a request for a lock.
func TestAdviceIsGivenOnce(t *testing.T) {
	var c Conn
	for _, refused := range []error{rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty, rpctypes.ErrNoSpace} {
		read := c.RefusalError("read its queue", refused)
		got := c.RefusalError("lock", read)
		if want := "lock: " + read.Error(); got.Error() != want || !errors.Is(got, refused) {
			t.Errorf("got %q, want %q, which matches etcd's error", got, want)
		}
	}
}

// A login that can never succeed does not mean that the cluster is down.
func TestLoginWithoutAPassword(t *testing.T) {
	refused := status.Error(codes.Unknown, "auth: authentication failed, password was given for no password user")
	err := new(Conn).NoEffectError(t.Context(), "connect", refused)
	if Transient(refused) || errors.Is(err, fencing.ErrUnavailable) || !strings.Contains(err.Error(), "this user has no password") {
		t.Errorf("got %v, want a refusal that says so", err)
	}

	if unknown := status.Error(codes.Unknown, "something else"); !Transient(unknown) {
		t.Error("any other unknown error may pass, got that it does not")
	}
}
