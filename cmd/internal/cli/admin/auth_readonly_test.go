package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// permit gives a role permissions through etcd's API, as another tool would.
func permit(t *testing.T, etcd *clientv3.Client, role string, access authpb.Permission_Type, ranges ...keys.Range) {
	t.Helper()
	for _, r := range ranges {
		require.Must(etcd.RoleGrantPermission(t.Context(), role, r.From, r.To, clientv3.PermissionType(access)))(t)
	}
}

// accessTo returns the distinct types of a role's permissions for exactly this range.
func accessTo(t *testing.T, etcd *clientv3.Client, role string, r keys.Range) string {
	t.Helper()
	var types []string
	for _, p := range require.Must(etcd.RoleGet(t.Context(), role))(t).Perm {
		if string(p.Key) == r.From && string(p.RangeEnd) == r.To {
			types = append(types, p.PermType.String())
		}
	}
	slices.Sort(types)
	return strings.Join(slices.Compact(types), " ")
}

// duplicate creates a user's role with two permissions for one range. etcd stores both as long as the role has an
// older one that begins at the same key.
func duplicate(t *testing.T, etcd *clientv3.Client, user string, r keys.Range, first, second authpb.Permission_Type) {
	t.Helper()
	role := admin.OwnRole(user)
	require.Must(etcd.RoleAdd(t.Context(), role))(t)
	permit(t, etcd, role, clientv3.PermRead, keys.Range{From: r.From})
	permit(t, etcd, role, first, r)
	permit(t, etcd, role, second, r)
}

func TestReadOnlyLeavesNoWritePermission(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c, etcd := clitest.At(cluster.Endpoints()...), cluster.MemberClient(t, 0)
	ranges := require.Must(keys.NewSpace(""))(t).Ranges("orders/")

	for _, command := range []string{"grant", "apply"} {
		for name, tt := range map[string]struct {
			duplicate, rest authpb.Permission_Type
			overlapRevoked  bool
		}{
			"writable":        {duplicate: clientv3.PermReadWrite, rest: clientv3.PermReadWrite},
			"write-only":      {duplicate: clientv3.PermWrite, rest: clientv3.PermRead},
			"overlap-revoked": {duplicate: clientv3.PermReadWrite, rest: clientv3.PermRead, overlapRevoked: true},
		} {
			user := command + "/" + name
			t.Run(user, func(t *testing.T) {
				role := admin.OwnRole(user)
				duplicate(t, etcd, user, ranges[0], clientv3.PermRead, tt.duplicate)
				permit(t, etcd, role, tt.rest, ranges[1:]...)
				if tt.overlapRevoked {
					require.Must(etcd.RoleRevokePermission(t.Context(), role, ranges[0].From, ""))(t)
				}

				if command == "grant" {
					c.Run("auth", "grant", user, "--prefix=orders/", "--read-only", "--no-password").Want(t, app.ExitOK, notEnforced)
				} else {
					file := usersFile(t, "users: [{name: "+user+", read_only_prefixes: [orders/]}]")
					c.Run("auth", "apply", file).Want(t, app.ExitOK, notEnforced)
					c.Run("auth", "apply", file).Want(t, app.ExitOK, notEnforced).Prints(t, "nothing to change\n")
				}

				for _, r := range ranges {
					if got := accessTo(t, etcd, role, r); got != "READ" {
						t.Errorf("keys from %s: got %q, want READ", r.From, got)
					}
				}
			})
		}
	}
}

// wantWarnings checks that a command has succeeded with exactly one line of warning for each cause.
func wantWarnings(t *testing.T, r clitest.Result, causes ...string) {
	t.Helper()
	missing := slices.ContainsFunc(causes, func(cause string) bool { return !strings.Contains(r.Stderr, cause) })
	if r.Code != app.ExitOK || missing || strings.Count(r.Stderr, "warning:") != len(causes) {
		t.Errorf("got code %d, %q; want success, and warnings about %q", r.Code, r.Stderr, causes)
	}
}

// wantDefeats checks that a command has failed with exactly one line for each right that the user still has.
func wantDefeats(t *testing.T, r clitest.Result, causes ...string) {
	t.Helper()
	r.Want(t, app.ExitFailure, causes...).Prints(t, "")
	_, lines, _ := strings.Cut(r.Stderr, "but permissions are cumulative:\n")
	if strings.Count(lines, "\n") != len(causes) {
		t.Errorf("got %q, want one line for each of %q", r.Stderr, causes)
	}
}

func TestReadOnlyNamesWhatStillWrites(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c, etcd := clitest.At(cluster.Endpoints()...), cluster.MemberClient(t, 0)
	space := require.Must(keys.NewSpace(""))(t)
	record := space.Records("orders/1") + "state"

	for i, tt := range []struct {
		ranges []keys.Range
		want   []string
	}{
		{space.Ranges(""), []string{"grant on all locks in the role team"}},
		{space.Ranges("orders/"), []string{"grant on locks under orders/ in the role team"}},
		{[]keys.Range{keys.PrefixRange("fence")}, []string{"fence* in the role team"}},
		{[]keys.Range{{From: "a", To: "\x00"}}, []string{"in the role team"}},
		{[]keys.Range{{From: record}}, []string{record + " in the role team"}},
		{space.Ranges("orders2/"), nil},
		{[]keys.Range{keys.PrefixRange(space.Queue("orders")), {From: "a"}, {From: "z", To: "\x00"}}, nil},
	} {
		user, role := fmt.Sprint("user", i), fmt.Sprint("team", i)
		c.Run("auth", "user", "add", user, "--no-password").Want(t, app.ExitOK)
		require.Must(etcd.RoleAdd(t.Context(), role))(t)
		require.Must(etcd.UserGrantRole(t.Context(), user, role))(t)
		permit(t, etcd, role, clientv3.PermReadWrite, tt.ranges...)

		for _, command := range []string{"grant " + user + " --read-only", "revoke " + user} {
			r := c.Run(strings.Fields("auth " + command + " --prefix orders/")...)
			if tt.want == nil {
				wantWarnings(t, r, notEnforced)
			} else {
				wantDefeats(t, r, tt.want...)
			}
		}
	}

	// To make a part of a read-only prefix writable is no mistake, but to cover all of it may be.
	wantWarnings(t, c.Run("auth", "grant", "ann", "--prefix", "orders/", "--read-only", "--no-password"), notEnforced)
	wantWarnings(t, c.Run("auth", "grant", "ann", "--prefix", "orders/eu/"), notEnforced)
	wantWarnings(t, c.Run("auth", "grant", "ann", "--all"), notEnforced, "grant on all locks", "grant on locks under orders/eu/")

	c.Run("auth", "grant", "ann", "--admin").Want(t, app.ExitOK, notEnforced)
	permit(t, etcd, "ann.locks", clientv3.PermWrite, keys.Range{From: record})
	r := c.Run("auth", "grant", "ann", "--all", "--read-only").Want(t, app.ExitFailure, "warning", "grant on locks under orders/eu/")
	wantDefeats(t, r, "administrator", record+" in the role ann.locks")
}

func TestRestrictionFailsWhileTheRightRemains(t *testing.T) {
	t.Parallel()
	cluster, root := startSecuredCluster(t)
	auth := func(line string) clitest.Result {
		return root.With("FENCELOCK_NEW_PASSWORD=bob").Run(strings.Fields("auth " + line)...)
	}
	auth("grant bob --all").Want(t, app.ExitOK)
	bob := newUserClient(t, cluster.Endpoints(), "bob")

	const byAll = " locks under orders/ because of the grant on all locks"
	wantDefeats(t, auth("grant bob --prefix orders/ --read-only"), "bob can still modify"+byAll)
	wantDefeats(t, auth("revoke bob --prefix orders/").Want(t, app.ExitFailure, "was revoked"), "bob still has access to"+byAll)
	wantDefeats(t, auth("revoke bob --prefix orders/").Want(t, app.ExitFailure, "no such grant"), byAll)
	require.NoError(t, clitest.PutRecord(t, bob, "orders/1", 1))

	// To narrow a grant, one makes the new grant first, so that the user's locks there stay held.
	auth("grant bob --prefix orders/eu/").Want(t, app.ExitOK)
	wantWarnings(t, auth("grant bob --all --read-only"), "grant on locks under orders/eu/")
	wantDefeats(t, auth("revoke bob --prefix orders/"), byAll) // bob still reads there
	auth("revoke bob --all").Want(t, app.ExitOK).Prints(t, "user bob may use the locks, records and semaphores under orders/eu/\n")
	require.NoError(t, clitest.PutRecord(t, bob, "orders/eu/1", 1))
	loggedInAs(root, "bob").Run("kv", "get", "orders/1", "k", "--peek").Want(t, app.ExitFailure, "permission denied")

	auth("grant bob --admin").Want(t, app.ExitOK)
	wantDefeats(t, auth("revoke bob --prefix orders/eu/"), "it is an administrator")
	auth("revoke bob --admin").Want(t, app.ExitOK)
	auth("revoke bob --prefix orders/eu/").Want(t, app.ExitNotFound, "was not granted")
}

// The result is reported even if the caller gives up its own rights.
func TestAuthApplyNamesWhatStillWrites(t *testing.T) {
	cluster, root := startSecuredCluster(t)
	root.With("FENCELOCK_NEW_PASSWORD=alice").Run("auth", "grant", "alice", "--admin").Want(t, app.ExitOK)

	// Entries add up, as for a service account that belongs to two teams.
	file := usersFile(t, `users:
  - {name: alice, prefixes: [a/, c/d/], read_only_prefixes: [c/]}
  - {name: alice, read_only_prefixes: [a/b/]}
  - {name: bob, admin: true}
  - {name: bob, read_only_prefixes: [c/]}`)
	wantWarnings(t, loggedInAs(root, "alice").Run("auth", "apply", file),
		"alice can still modify locks under a/b/ because of the grant on locks under a/",
		"alice can still modify locks under c/d/",
		"bob can still modify locks under c/ because it is an administrator")

	// Another tool gives a right to the role that marks the listed users.
	operator := require.Must(client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"}))(t)
	defer operator.Close()
	permit(t, operator.Etcd(), "applied", clientv3.PermReadWrite, keys.PrefixRange("fence"))
	file = usersFile(t, "users: [{name: alice, read_only_prefixes: [c/]}]")
	wantDefeats(t, root.Run("auth", "apply", file), "fence* in the role applied")
}

// checkedAuth calls check after each change to a role's permissions.
type checkedAuth struct {
	clientv3.Auth
	check func()
}

func (a checkedAuth) RoleGrantPermission(ctx context.Context, role, from, to string,
	access clientv3.PermissionType) (*clientv3.AuthRoleGrantPermissionResponse, error) {
	defer a.check()
	return a.Auth.RoleGrantPermission(ctx, role, from, to, access)
}

func (a checkedAuth) RoleRevokePermission(ctx context.Context,
	role, from, to string) (*clientv3.AuthRoleRevokePermissionResponse, error) {
	defer a.check()
	return a.Auth.RoleRevokePermission(ctx, role, from, to)
}

// Keys that a user may write before and after a change are writable at every step of it.
func TestWritableKeysStayWritable(t *testing.T) {
	ctx := t.Context()
	cluster := clustertest.Start(t, 1)
	mustEnableAuth(t, cluster, "root")
	etcd := newUserClient(t, cluster.Endpoints(), "root").Etcd()
	space := require.Must(keys.NewSpace(""))(t)

	writers := map[string]*clientv3.Client{} // by lock
	checked := clientv3.NewCtxClient(ctx)
	checked.Auth = checkedAuth{etcd.Auth, func() {
		for lock, writer := range writers {
			if _, err := writer.Put(ctx, space.Records(lock)+"state", ""); err != nil {
				t.Fatalf("write a record of %s: got %v, want success", lock, err)
			}
		}
	}}
	operator := admin.New(admin.Config{Etcd: checked})

	// Both users write through ann's role. Her record is in a range that has a duplicate, and ben's is not.
	duplicate(t, etcd, "ann", space.RecordRanges("orders/")[0], clientv3.PermRead, clientv3.PermReadWrite)
	permit(t, etcd, "ann.locks", clientv3.PermReadWrite, space.Ranges("orders/")[1:]...)
	for user, lock := range map[string]string{"ann": "orders/1/a", "ben": "orders/ben/a"} {
		require.NoError(t, operator.AddUser(ctx, user, user))
		require.Must(etcd.UserGrantRole(ctx, user, "ann.locks"))(t)
		writers[lock] = newUserClient(t, cluster.Endpoints(), user).Etcd()
	}
	require.NoError(t, operator.Grant(ctx, "ann", space, "orders/", admin.ReadWrite, nil))

	wanted := map[string]admin.Grants{
		"ann": {Prefixes: map[string]admin.Access{"orders/": admin.ReadOnly, "orders/1/": admin.ReadWrite}},
		"ben": {Prefixes: map[string]admin.Access{"orders/ben/": admin.ReadWrite}},
	}
	plan := require.Must(operator.Plan(ctx, space, wanted, ""))(t)
	require.Must(operator.Apply(ctx, plan, func(_, _ int64) {}))(t)
}
