package cluster_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// wantAuthRequired checks that a member refuses anonymous callers, that alice is an administrator, and that both stay so.
func wantAuthRequired(t *testing.T, m *cluster.Member) {
	t.Helper()
	etcd, asRoot := newEtcd(t, m), hooks.Of(m).AsMember(t.Context())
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
	key := filepath.Join(t.TempDir(), "jwt.key")
	require.Must(certs.Create(certs.Config{Dir: filepath.Dir(key), Hosts: []string{"127.0.0.1"}, JWT: true}))(t)
	c := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) {
		cfg.Admins = []string{"alice"}
		cfg.Issuers = []cluster.Issuer{{URL: "https://127.0.0.1:1", Prefix: "k8s/"}} // a way to log in without TLS
		cfg.AuthTokens.KeyFile = key
	}})
	for _, m := range c.Members {
		wantAuthRequired(t, m)
	}
}

func TestAdminsNeedAWayToLogIn(t *testing.T) {
	t.Parallel()
	cfg := singleConfig(t)
	cfg.Admins = []string{"alice"}
	if _, err := cluster.Start(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "lock everybody out") {
		t.Fatalf("got %v, want a refusal to lock everybody out", err)
	}

	cfg.Admins = nil
	put(t, newEtcd(t, startMember(t, cfg)), "k", "v")
}

// configWithRootPassword returns the configuration of a stopped member whose user root has a password.
func configWithRootPassword(t *testing.T) cluster.Config {
	t.Helper()
	cfg := singleConfig(t)
	m := startMember(t, cfg)
	require.Must(newEtcd(t, m).UserAdd(t.Context(), "root", "secret"))(t)
	closeMember(t, m)
	return cfg
}

// Existing data, such as a snapshot, may come from a cluster without authentication, or lack the administrator.
func TestAdminsCloseExistingData(t *testing.T) {
	t.Parallel()
	cfg := configWithRootPassword(t)

	cfg.Admins = []string{"alice"}
	m := startMember(t, cfg)
	wantAuthRequired(t, m)
	closeMember(t, m)

	cfg.Admins = []string{"bob"}
	m = startMember(t, cfg)
	_, err := newEtcd(t, m).UserDelete(hooks.Of(m).AsMember(t.Context()), "alice")
	require.NoError(t, err)
	closeMember(t, m)

	cfg.Admins = []string{"bob", "alice"}
	wantAuthRequired(t, startMember(t, cfg))
}

func TestAdminsCannotBeRemoved(t *testing.T) {
	t.Parallel()
	cfg := configWithRootPassword(t)
	cfg.Admins = []string{"carol", "alice"}
	m := startMember(t, cfg)
	etcd, ctx := newEtcd(t, m), hooks.Of(m).AsMember(t.Context())
	operator := admin.New(admin.Config{Etcd: etcd, Timeout: time.Minute})
	space, err := keys.NewSpace("")
	require.NoError(t, err)

	apply := func(wanted map[string]admin.Grants) error {
		plan, err := operator.Plan(ctx, space, wanted, "")
		require.NoError(t, err)
		_, err = operator.Apply(ctx, plan, func(_, _ int64) {})
		return err
	}
	lastRecord := func() string {
		resp, err := etcd.Get(ctx, keys.AuditKey)
		require.NoError(t, err)
		return fmt.Sprint(resp.Kvs)
	}
	require.NoError(t, apply(map[string]admin.Grants{"alice": {Admin: true}}))

	for _, test := range []struct {
		what      string
		got, want error
	}{
		{"delete with etcd's client", require.ErrOf(etcd.UserDelete(ctx, "alice")), admin.ErrConfiguredAdmin},
		{"delete", require.ErrOf(operator.DeleteUser(ctx, "alice")), admin.ErrConfiguredAdmin},
		{"demote", operator.RevokeAdmin(ctx, "alice"), admin.ErrConfiguredAdmin},
		{"delete by applying", apply(nil), admin.ErrConfiguredAdmin},
		{"demote by applying", apply(map[string]admin.Grants{"alice": {}}), admin.ErrConfiguredAdmin},
		{"delete her own role", require.ErrOf(etcd.RoleDelete(ctx, admin.OwnRole("alice"))), admin.ErrConfiguredAdmin},
		{"delete the role root", require.ErrOf(etcd.RoleDelete(ctx, "root")), rpctypes.ErrInvalidAuthMgmt},
		{"delete the user root", require.ErrOf(etcd.UserDelete(ctx, "root")), rpctypes.ErrInvalidAuthMgmt},
		{"delete anonymously", require.ErrOf(etcd.UserDelete(t.Context(), "alice")), rpctypes.ErrUserEmpty},
	} {
		if !errors.Is(test.got, test.want) {
			t.Errorf("%s: got %v, want %v", test.what, test.got, test.want)
		}
	}

	if got := lastRecord(); strings.Contains(got, "deleted") || strings.Contains(got, "revoked") {
		t.Errorf("got the record %s, want none of a refused action", got)
	}
	require.NoError(t, require.ErrOf(etcd.RoleGet(ctx, admin.OwnRole("alice"))))
	wantAuthRequired(t, m)

	// Although deleting alice is refused, bob, who comes after her, is still deleted.
	require.NoError(t, apply(map[string]admin.Grants{"alice": {Admin: true}, "bob": {Admin: true}}))
	if err := apply(nil); !errors.Is(err, admin.ErrConfiguredAdmin) || strings.Contains(err.Error(), "rpc error") {
		t.Errorf("delete both: got %v, want only the message of %v", err, admin.ErrConfiguredAdmin)
	}
	if _, err := operator.User(ctx, "bob"); !errors.Is(err, admin.ErrNotFound) {
		t.Errorf("read bob: got %v, want %v", err, admin.ErrNotFound)
	}
}

func TestPlanForeseesThatAdminsStay(t *testing.T) {
	t.Parallel()
	cfg := configWithRootPassword(t)
	cfg.Admins = []string{"alice", "zoë"}
	m := startMember(t, cfg)
	ctx := hooks.Of(m).AsMember(t.Context())
	operator, space := admin.New(admin.Config{Etcd: newEtcd(t, m), Timeout: time.Minute}), require.Must(keys.NewSpace(""))(t)
	all := map[string]admin.Grants{"alice": {Admin: true}, "bob": {Admin: true}, "zoë": {Admin: true}}
	require.Must(operator.Apply(ctx, require.Must(operator.Plan(ctx, space, all, ""))(t), func(_, _ int64) {}))(t)

	wanted := map[string]admin.Grants{"alice": {Prefixes: map[string]admin.Access{"a/": admin.ReadWrite}}}
	plan := require.Must(operator.Plan(ctx, space, wanted, ""))(t)
	if c := plan.Changes; len(c) != 2 || !c[0].After.Root || len(c[0].After.ReadWrite) != 1 || c[1].User != "bob" || c[1].After != nil {
		t.Errorf("got the changes %+v, want a prefix for the administrator alice, and the deletion of bob", c)
	}
	if got := fmt.Sprint(plan.Refusals); !strings.Contains(got, "demote user alice") || !strings.Contains(got, "delete user zoë") {
		t.Errorf("got the refusals %s, want those of alice and zoë", got)
	}

	done, err := operator.Apply(ctx, plan, func(_, _ int64) {})
	if len(done) != 2 || !errors.Is(err, admin.ErrConfiguredAdmin) || err.Error() != fmt.Sprint(plan.Refusals) {
		t.Errorf("got %+v and %v, want the changes and the refusals of the plan", done, err)
	}
}
