//go:build release && linux

package upgrade

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Each member checks a user against the keys of a lease by itself, when it applies a put. Old and new members must
// decide alike, or their data would differ.
func TestVersionsAgreeOnPermissions(t *testing.T) {
	c := startCluster(t, buildRelease(t, lastRelease(t)))
	c.restart(t, c.members[0], compile(t, "new", root))

	ctx := t.Context()
	must := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	for _, name := range []string{"root", "clerk"} {
		must(c.etcd.RoleAdd(ctx, name))
		must(c.etcd.UserAdd(ctx, name, name))
		must(c.etcd.UserGrantRole(ctx, name, name))
	}
	must(c.etcd.AuthEnable(ctx))

	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	for _, m := range c.members {
		admin, clerk := m.logIn(t, "root"), m.logIn(t, "clerk")
		lease, err := admin.Grant(ctx, 300)
		require.NoError(t, err)
		wantPut := func(when string, want error) {
			for range 2 { // a member may remember the first decision
				if _, err := clerk.Put(ctx, "own", when, clientv3.WithLease(lease.ID)); !errors.Is(err, want) {
					t.Errorf("a put through the %s member %s: got %v, want %v", m.build.name, when, err, want)
				}
			}
		}

		must(admin.RoleGrantPermission(ctx, "clerk", "own", "", readWrite))
		wantPut("at first", nil)
		must(admin.Put(ctx, "foreign", "", clientv3.WithLease(lease.ID)))
		wantPut("beside a foreign key", rpctypes.ErrPermissionDenied)
		must(admin.RoleGrantPermission(ctx, "clerk", "foreign", "", readWrite))
		wantPut("after a grant", nil)
		must(admin.RoleRevokePermission(ctx, "clerk", "foreign", ""))
		wantPut("after its revocation", rpctypes.ErrPermissionDenied)
	}

	for _, m := range c.members {
		got, err := m.logIn(t, "root").Get(ctx, "own")
		require.NoError(t, err)
		if want := int64(4 * len(c.members)); got.Kvs[0].Version != want {
			t.Errorf("the %s member has applied %d puts, want %d", m.build.name, got.Kvs[0].Version, want)
		}
	}
}

// logIn returns a client of this member alone, for a user whose name is also its password.
func (m *member) logIn(t *testing.T, user string) *clientv3.Client {
	t.Helper()
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints: []string{m.client},
		Username:  user,
		Password:  user,
		Logger:    zap.NewNop(),
	})
	require.NoError(t, err)
	t.Cleanup(func() { etcd.Close() })
	return etcd
}
