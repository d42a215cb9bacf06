//go:build unix

package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// authRevision returns a number that rises by one with each change to a user or a role.
func authRevision(t *testing.T, etcd *clientv3.Client) int {
	t.Helper()
	return int(require.Must(etcd.AuthStatus(t.Context()))(t).AuthRevision)
}

func TestAuthApplyDryRun(t *testing.T) {
	t.Parallel()
	cluster, root := startSecuredCluster(t)
	operator := require.Must(client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"}))(t)
	defer operator.Close()
	etcd := operator.Etcd()
	first := usersFile(t, `users:
  - {name: alice, admin: true}
  - {name: clerk, prefixes: [a/, b/]}
  - {name: same, prefixes: [s/]}
  - {name: zed, prefixes: [z/]}`)
	root.Run("auth", "apply", first).Want(t, app.ExitOK)
	root.Run("auth", "grant", "manual", "--prefix", "m/", "--no-password").Want(t, app.ExitOK)
	root.Run("auth", "grant", "unlisted", "--prefix", "u/", "--no-password").Want(t, app.ExitOK)
	require.Must(etcd.UserGrantRole(t.Context(), "alice", "unlisted.locks"))(t)
	require.Must(etcd.UserGrantRole(t.Context(), "unlisted", "clerk.locks"))(t)

	second := usersFile(t, `users:
  - {name: alice}
  - {name: bob, prefixes: [c/d/], read_only_prefixes: [c/]}
  - {name: clerk, prefixes: [a/], read_only_prefixes: [b/]}
  - {name: manual, prefixes: [m/]}
  - {name: same, prefixes: [s/]}`)
	before := authRevision(t, etcd)
	const warning = "bob can still modify locks under c/d/"
	root.Run("auth", "apply", second, "--dry-run").Want(t, app.ExitOK, warning).Prints(t,
		`ACTION   USER       RIGHT         KEYS
delete   zed        -readwrite    locks under z/
update   clerk      -readwrite    locks under b/
update   clerk      +read         locks under b/
update   manual     -             -
update   alice      -everything   all
update   alice      -readwrite    locks under u/
update   unlisted   -readwrite    locks under b/
update   unlisted   +read         locks under b/
add      bob        +readwrite    locks under c/d/
add      bob        +read         locks under c/

Nothing was changed. The file would delete 1 user, update 4 and add 1.
`)
	var plan authPlan
	require.NoError(t, json.Unmarshal([]byte(root.Run("auth", "apply", second, "--dry-run", "-o", "json").Stdout), &plan))
	if got := authRevision(t, etcd) - before; got != 0 {
		t.Errorf("got %d changes from dry runs, want none", got)
	}

	// The plan comes true.
	root.Run("auth", "apply", second).Want(t, app.ExitOK, warning).
		Prints(t, "added user bob\nupdated user manual\nupdated user clerk\ndeleted user zed\nupdated user alice\nupdated user unlisted\n")
	var state authState
	require.NoError(t, json.Unmarshal([]byte(root.Run("auth", "list", "-o", "json").Stdout), &state))
	if len(plan.Changes) != 6 {
		t.Fatalf("got the changes %+v, want 6", plan.Changes)
	}
	for _, change := range plan.Changes {
		var got *authUser
		if i := slices.IndexFunc(state.Users, func(u authUser) bool { return u.Name == change.User }); i >= 0 {
			got = &state.Users[i]
		}
		if fmt.Sprint(got) != fmt.Sprint(change.After) {
			t.Errorf("%s: got %v, want %v", change.User, got, change.After)
		}
	}
	root.Run("auth", "apply", second, "--dry-run").Want(t, app.ExitOK, warning).Prints(t, "nothing to change\n")
}

func TestDryRunFailsAsTheRealRunDoes(t *testing.T) {
	t.Parallel()
	members, root := startSecuredCluster(t)
	root.Run("auth", "apply", usersFile(t, "users: [{name: alice, admin: true}]")).Want(t, app.ExitOK)
	members.Stop(0)
	cfg := members.Config(0)
	cfg.Admins = []string{"alice"}
	member := require.Must(cluster.Start(t.Context(), cfg))(t)
	defer member.Close()

	empty := usersFile(t, "users: []")
	root.Run("auth", "apply", empty, "--dry-run").Want(t, app.ExitFailure, "delete user alice", "--auth-admins")
	root.Run("auth", "apply", empty).Want(t, app.ExitFailure, "delete user alice", "--auth-admins")
}

func TestAuthApplyWritesOnlyTheDifference(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c, etcd := clitest.At(cluster.Endpoints()...), clitest.NewClient(t, cluster.Endpoints()).Etcd()
	ranges := require.Must(keys.NewSpace(""))(t).Ranges("a/")
	wantChanges := func(text string, want int) {
		t.Helper()
		before := authRevision(t, etcd)
		result := c.Run("auth", "apply", usersFile(t, text)).Want(t, app.ExitOK, notEnforced)
		if got := authRevision(t, etcd) - before; got != want {
			t.Errorf("%s: got %d changes, want %d", text, got, want)
		}
		if strings.Contains(result.Stdout+result.Stderr, "\r") {
			t.Errorf("got %q, want no progress bar off a terminal", result.Stdout+result.Stderr)
		}
	}

	// Each user is added, gets a new role with its ranges, and is given that role and the mark, which is added once.
	const both = "users: [{name: ann, prefixes: [a/]}, {name: ben, read_only_prefixes: [a/]}]"
	wantChanges(both, 1+2*(4+len(ranges)))
	wantChanges(both, 0)

	for _, role := range []string{"ann.locks", "ben.locks"} {
		require.Must(etcd.RoleRevokePermission(t.Context(), role, ranges[1].From, ranges[1].To))(t)
	}
	wantChanges(both, 2)
	wantChanges("users: [{name: ann, read_only_prefixes: [a/]}]", len(ranges)+2)

	screen, code := clitest.OnTerminal(t, cluster.Endpoint(0), "", nil, "auth", "apply", usersFile(t, both))
	if want := "\rchanging 2 users: 100% [=="; code != app.ExitOK || !strings.Contains(screen, want) {
		t.Errorf("got exit code %d and %q, want a bar such as %q", code, screen, want)
	}
}

func TestOnlyPlansForManyUsersArePaced(t *testing.T) {
	t.Parallel()
	etcd := clitest.NewClient(t, clustertest.Start(t, 1).Endpoints()).Etcd()
	operator, space := admin.New(admin.Config{Etcd: etcd}), require.Must(keys.NewSpace(""))(t)
	wantPaced := func(added int, want bool) {
		t.Helper()
		wanted := map[string]admin.Grants{}
		for i := range added {
			wanted[fmt.Sprint("new", i)] = admin.Grants{}
		}
		if got := require.Must(operator.Plan(t.Context(), space, wanted, ""))(t).Paced; got != want {
			t.Errorf("%d new users: got paced %t, want %t", added, got, want)
		}
	}

	wantPaced(399, false)
	wantPaced(400, true)
	require.NoError(t, operator.AddUser(t.Context(), "ann", ""))
	wantPaced(396, true)
}

func TestInterruptedApplyLeavesNoOrphans(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := clitest.NewClient(t, cluster.Endpoints()).Etcd()
	operator, space := admin.New(admin.Config{Etcd: etcd}), require.Must(keys.NewSpace(""))(t)
	apply := func(wanted map[string]admin.Grants, steps int64) error {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		plan := require.Must(operator.Plan(ctx, space, wanted, ""))(t)
		_, err := operator.Apply(ctx, plan, func(done, _ int64) {
			if done == steps {
				interrupt()
			}
		})
		return err
	}
	require.NoError(t, apply(map[string]admin.Grants{"ann": {}}, 0)) // adds the mark's role, which stays
	require.NoError(t, apply(nil, 0))

	// The first step adds ann. She cannot be marked in the same request, but has neither a role nor a right until then.
	wanted := map[string]admin.Grants{"ann": {Prefixes: map[string]admin.Access{"a/": admin.ReadWrite}}}
	last := int64(4 + len(space.Ranges("a/")))
	for _, steps := range []int64{2, 3, 4, last - 1} {
		if err := apply(wanted, steps); !errors.Is(err, context.Canceled) {
			t.Fatalf("after %d steps: got %v, want an interruption", steps, err)
		}
		if got := require.Must(operator.User(t.Context(), "ann"))(t).Roles; !slices.Equal(got, []string{"applied"}) {
			t.Errorf("after %d steps: got the roles %q, want only the mark while her own is being filled", steps, got)
		}

		require.NoError(t, apply(nil, 0))
		users, roles := require.Must(etcd.UserList(t.Context()))(t).Users, require.Must(etcd.RoleList(t.Context()))(t).Roles
		if len(users) > 0 || !slices.Equal(roles, []string{"applied"}) {
			t.Errorf("after %d steps and an empty list: got the users %q and the roles %q, want only the mark", steps, users, roles)
		}
	}

	if err := apply(wanted, last-1); err == nil {
		t.Fatal("got success, want an interruption")
	}
	require.NoError(t, apply(wanted, 0))
	if got := require.Must(operator.Rights(t.Context(), "ann", space))(t); !slices.Equal(got.ReadWrite, []string{"a/"}) {
		t.Errorf("after a repetition: got %+v, want the prefix a/", got)
	}
}

func TestApplyNeverSuspendsARightThatStays(t *testing.T) {
	t.Parallel()
	etcd := clitest.NewClient(t, clustertest.Start(t, 1).Endpoints()).Etcd()
	operator, space := admin.New(admin.Config{Etcd: etcd}), require.Must(keys.NewSpace(""))(t)
	apply := func(prefixes map[string]admin.Access, progress func(done, total int64)) {
		plan := require.Must(operator.Plan(t.Context(), space, map[string]admin.Grants{"ann": {Prefixes: prefixes}}, ""))(t)
		require.Must(operator.Apply(t.Context(), plan, progress))(t)
	}

	apply(map[string]admin.Access{"a/": admin.ReadWrite}, func(_, _ int64) {})
	apply(map[string]admin.Access{"a/": admin.ReadOnly, "a/b/": admin.ReadWrite}, func(done, _ int64) {
		if got := require.Must(operator.Rights(t.Context(), "ann", space))(t); len(got.ReadWrite) == 0 {
			t.Fatalf("after %d steps: got %+v, want a/ or a/b/ to be writable", done, got)
		}
	})
}
