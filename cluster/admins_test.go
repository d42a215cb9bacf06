package cluster_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/require"
)

// wantClosed checks that a member refuses anonymous callers, that alice is an administrator, and that both stay so.
func wantClosed(t *testing.T, m *cluster.Member) {
	t.Helper()
	etcd, asRoot := dial(t, m), hooks.Of(m).AsMember(t.Context())
	if _, err := etcd.AuthDisable(asRoot); err == nil || !strings.Contains(err.Error(), "authentication stays on") {
		t.Errorf("turn authentication off: got %v, want a refusal", err)
	}
	if _, err := etcd.Put(t.Context(), "k", "v"); !errors.Is(err, rpctypes.ErrUserEmpty) {
		t.Errorf("anonymous put: got %v, want %v", err, rpctypes.ErrUserEmpty)
	}
	alice, err := etcd.UserGet(asRoot, "alice")
	if err != nil || !slices.Contains(alice.Roles, "root") {
		t.Errorf("got the user %v, %v; want one with the role root", alice, err)
	}
}

func TestAdminsCloseANewCluster(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) { cfg.Admins = []string{"alice"} }})
	for _, m := range c.Members {
		wantClosed(t, m)
	}
}

// The data may come from an open cluster, or lack the administrator, as that of a snapshot can.
func TestAdminsCloseExistingData(t *testing.T) {
	t.Parallel()
	cfg := single(t)
	shut(t, start(t, cfg))

	cfg.Admins = []string{"alice"}
	m := start(t, cfg)
	wantClosed(t, m)
	_, err := dial(t, m).UserDelete(hooks.Of(m).AsMember(t.Context()), "alice")
	require.NoError(t, err)
	shut(t, m)

	wantClosed(t, start(t, cfg))
}
