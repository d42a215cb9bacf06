package admin

import (
	"context"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Only etcd's own refusal proves that a write was not applied.
func TestExplain(t *testing.T) {
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{"127.0.0.1:1"}, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer etcd.Close()
	c := New(Config{Etcd: etcd})

	unavailable, uncertain := fencing.ErrUnavailable, fencing.ErrUncertain
	for _, test := range []struct {
		err         error
		read, write error // nil: a refusal
	}{
		{context.DeadlineExceeded, unavailable, uncertain},
		{context.Canceled, nil, uncertain},
		{rpctypes.ErrNoLeader, unavailable, uncertain},
		{rpctypes.ErrTooManyRequests, unavailable, uncertain},
		{status.Error(codes.PermissionDenied, "a proxy says no"), unavailable, uncertain},
		{rpctypes.ErrPermissionDenied, nil, nil},
		{rpctypes.ErrUserNotFound, nil, nil},
		{rpctypes.ErrRoleAlreadyExist, nil, nil},
	} {
		for effect, want := range map[effect]error{readOnly: test.read, mayWrite: test.write} {
			got := c.explain("try", test.err, effect)
			for _, class := range []error{unavailable, uncertain} {
				if errors.Is(got, class) != errors.Is(want, class) || !errors.Is(got, test.err) {
					t.Errorf("%v, write %v: got %v, want it wrapped, as %v", test.err, effect, got, want)
				}
			}
		}
	}
}
