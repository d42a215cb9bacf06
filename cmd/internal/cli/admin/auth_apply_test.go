package admin

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func usersFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "users.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestAuthApply(t *testing.T) {
	cluster, root := startSecuredCluster(t)
	wantUsers := func(want ...string) {
		t.Helper()
		got := strings.Join(strings.Fields(root.Run("auth", "list").Want(t, app.ExitOK).Stdout), " ")
		if want := fmt.Sprintf("USER RIGHT KEYS %s Authentication is on.", strings.Join(want, " ")); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
	root.Run("auth", "grant", "manual", "--prefix", "m/", "--no-password").Want(t, app.ExitOK)
	root.With("FENCELOCK_NEW_PASSWORD=clerk").Run("auth", "user", "add", "clerk").Want(t, app.ExitOK)

	first := usersFile(t, `users:
  - {name: alice, admin: true}
  - {name: alice}
  - {name: clerk, prefixes: [a/, b/, orders/]}
  - {name: clerk, read_only_prefixes: [c/, orders/]}
  - {name: k8s/gone/api, prefixes: [g/]}`)
	root.Run("auth", "apply", first).Want(t, app.ExitOK).Prints(t, "added user alice\nupdated user clerk\nadded user k8s/gone/api\n")
	wantUsers("alice everything all",
		"clerk readwrite locks under a/", "clerk readwrite locks under b/", "clerk readwrite locks under orders/",
		"clerk read locks under c/",
		"k8s/gone/api readwrite locks under g/", "manual readwrite locks under m/", "root everything all")
	root.Run("auth", "apply", first).Want(t, app.ExitOK).Prints(t, "nothing to change\n")

	operator, err := client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"})
	require.NoError(t, err)
	defer operator.Close()
	share := func(role, user string) {
		t.Helper()
		_, err := operator.Etcd().UserGrantRole(t.Context(), user, role)
		require.NoError(t, err)
	}

	// An interrupted call has granted only a part of a prefix.
	ranges := require.Must(keys.NewSpace(""))(t).Ranges("orders/")
	last := ranges[len(ranges)-1]
	require.Must(operator.Etcd().RoleRevokePermission(t.Context(), "clerk.locks", last.From, last.To))(t)
	root.Run("auth", "apply", first).Want(t, app.ExitOK).Prints(t, "updated user clerk\n")

	share("manual.locks", "clerk")
	root.Run("auth", "apply", first).Want(t, app.ExitOK).Prints(t, "updated user clerk\n")
	share("k8s/gone/api.locks", "alice") // apply deletes this role before it updates alice

	held, err := newUserClient(t, cluster.Endpoints(), "clerk").Lock(t.Context(), "orders/1")
	require.NoError(t, err)
	second := usersFile(t, "users: [{name: alice}, {name: clerk, prefixes: [orders/], read_only_prefixes: [b/]}]")
	root.Run("auth", "apply", second).Want(t, app.ExitOK).Prints(t, "updated user clerk\ndeleted user k8s/gone/api\nupdated user alice\n")
	remaining := []string{"alice nothing -", "clerk readwrite locks under orders/", "clerk read locks under b/",
		"manual readwrite locks under m/", "root everything all"}
	wantUsers(remaining...)
	if _, err := operator.Etcd().RoleGet(t.Context(), "k8s/gone/api.locks"); !errors.Is(err, rpctypes.ErrRoleNotFound) {
		t.Errorf("the role of a deleted user: got %v, want it to be gone", err)
	}

	_, err = held.KV().Put(t.Context(), "state", []byte("still held"))
	require.NoError(t, err)
	require.NoError(t, held.Unlock(t.Context()))

	for text, want := range map[string]string{
		"":                                   "lists no users",
		"users: [{name: a, prefix: [a/]}]":   "field prefix not found",
		"users: []\n---\nusers: [{name: a}]": "more than one YAML document",
		"users: [{name: a, prefixes: [a]}]":  "ends with a slash",
		`users: [{name: a, prefixes: [""]}]`: "a prefix is empty",
		"users: [{name: a}, {name: root}]":   "root already has full access",
		"users: [{name: a}, {admin: true}]":  "printable characters",

		"---\n# a header\n---\nusers: [{name: a}]": "more than one YAML document",
		"users: []\n...\nusers: [{name: a}]":       "goes on after its first YAML document",

		"users: [{name: a, prefixes: [a/], read_only_prefixes: [a/]}]":   "locks under a/ would not be read-only",
		"users: [{name: a, prefixes: [a/], read_only_prefixes: [a/b/]}]": "its prefixes include a/;",
		"users: [{name: a, admin: true, read_only_prefixes: [a/]}]":      "the user is an administrator",
	} {
		root.Run("auth", "apply", usersFile(t, text)).Want(t, app.ExitUsage, want)
	}
	wantUsers(remaining...)

	// What was taken away can be given back, but a user who returns has none of its former rights.
	third := usersFile(t, "users: [{name: alice, admin: true}, {name: clerk, prefixes: [b/]}, {name: k8s/gone/api, prefixes: [h/]}]")
	root.Run("auth", "apply", third).Want(t, app.ExitOK)
	wantUsers("alice everything all", "clerk readwrite locks under b/", "k8s/gone/api readwrite locks under h/",
		"manual readwrite locks under m/", "root everything all")

	// Although clerk was added by hand, the files have managed it since.
	root.Run("auth", "apply", usersFile(t, "users: [{name: alice}]")).Want(t, app.ExitOK)
	wantUsers("alice nothing -", "manual readwrite locks under m/", "root everything all")

	// A user that no file has listed keeps its rights, even those that come from the role of a deleted user.
	root.Run("auth", "apply", usersFile(t, "users: [{name: alice, prefixes: [a/]}]")).Want(t, app.ExitOK)
	share("alice.locks", "manual")
	root.Run("auth", "apply", usersFile(t, "users: [{name: bob}]")).Want(t, app.ExitOK)
	wantUsers("bob nothing -", "manual readwrite locks under a/", "manual readwrite locks under m/", "root everything all")
}

func TestAuthApplyTakesNamesAsWritten(t *testing.T) {
	wanted, err := readGrants(usersFile(t, "---\nusers: [{name: 00123}, {name: 1.10}, {name: no}]"), nil)
	require.NoError(t, err)
	if got, want := slices.Sorted(maps.Keys(wanted)), []string{"00123", "1.10", "no"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAuthApplyChangesTheCallerLast(t *testing.T) {
	_, root := startSecuredCluster(t)
	before := usersFile(t, "users: [{name: alice, admin: true}, {name: bob, admin: true}]")
	for after, want := range map[string]string{
		"users: [{name: alice}, {name: carol}]": "added user carol\ndeleted user bob\nupdated user alice\n",
		"users: [{name: bob}, {name: carol}]":   "added user carol\nupdated user bob\ndeleted user alice\n",
	} {
		root.With("FENCELOCK_NEW_PASSWORD=alice").Run("auth", "grant", "alice", "--admin").Want(t, app.ExitOK)
		root.Run("auth", "apply", before).Want(t, app.ExitOK)
		loggedInAs(root, "alice").Run("auth", "apply", usersFile(t, after)).Want(t, app.ExitOK).Prints(t, want)
	}
}
