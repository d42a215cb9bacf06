package snapshot_test

import (
	"errors"
	"path/filepath"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A restored cluster allows and refuses what the old one did. That takes its users, their roles, and that authentication is on.
func TestRestoreKeepsAllRights(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	must := func(_ any, err error) { require.NoError(t, err) }
	logIn := func(endpoint, user string) *clientv3.Client {
		cfg := clientv3.Config{Endpoints: []string{endpoint}, Username: user, Password: "secret", Logger: zap.NewNop()}
		etcd := require.Must(clientv3.New(cfg))(t)
		t.Cleanup(func() { _ = etcd.Close() })
		return etcd
	}

	old := clustertest.Start(t, 1)
	etcd := old.Client(t)
	for _, user := range []string{"root", "ann"} {
		must(etcd.UserAdd(ctx, user, "secret"))
		must(etcd.RoleAdd(ctx, user))
		must(etcd.UserGrantRole(ctx, user, user))
	}
	must(etcd.RoleGrantPermission(ctx, "ann", "ann/", "ann0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(etcd.AuthEnable(ctx))

	file := filepath.Join(t.TempDir(), "users.db")
	mustSave(t, logIn(old.Endpoint(0), "root"), file)
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	mustRestore(t, file, cfg.DataDir, floor)
	endpoint := startAll(t, cfg)[0]

	ann := logIn(endpoint, "ann")
	for _, c := range []struct {
		who  string
		etcd *clientv3.Client
		key  string
		want error
	}{
		{"a stranger", newEtcd(t, endpoint), "ann/a", rpctypes.ErrUserEmpty},
		{"ann", ann, "ann/a", nil},
		{"ann", ann, "bob/a", rpctypes.ErrPermissionDenied},
		{"root", logIn(endpoint, "root"), "bob/a", nil},
	} {
		if _, err := c.etcd.Put(ctx, c.key, ""); !errors.Is(err, c.want) {
			t.Errorf("%s puts %s: got %v, want %v", c.who, c.key, err, c.want)
		}
	}
}
