package admin

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/internal/test/require"
)

func usersFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "users.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestAuthApply(t *testing.T) {
	cluster, root := secured(t)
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
  - {name: clerk, prefixes: [a/, b/, orders/]}
  - {name: clerk, read_only_prefixes: [c/, orders/]}
  - {name: k8s/gone/api, prefixes: [g/]}`)
	root.Run("auth", "apply", first).Want(t, app.ExitOK).Prints(t, "added user alice\nupdated user clerk\nadded user k8s/gone/api\n")
	wantUsers("alice everything all",
		"clerk readwrite locks under a/", "clerk readwrite locks under b/", "clerk readwrite locks under orders/", "clerk read locks under c/",
		"k8s/gone/api readwrite locks under g/", "manual readwrite locks under m/", "root everything all")
	root.Run("auth", "apply", first).Want(t, app.ExitOK).Prints(t, "nothing to change\n")

	held, err := loggedIn(t, cluster.Endpoints(), "clerk").Lock(t.Context(), "orders/1")
	require.NoError(t, err)
	second := usersFile(t, "users: [{name: alice}, {name: clerk, prefixes: [orders/], read_only_prefixes: [b/]}]")
	root.Run("auth", "apply", second).Want(t, app.ExitOK).Prints(t, "updated user alice\nupdated user clerk\ndeleted user k8s/gone/api\n")
	remaining := []string{"alice nothing -", "clerk readwrite locks under orders/", "clerk read locks under b/",
		"manual readwrite locks under m/", "root everything all"}
	wantUsers(remaining...)
	_, err = held.KV().Put(t.Context(), "state", []byte("still held"))
	require.NoError(t, err)
	require.NoError(t, held.Unlock(t.Context()))

	for text, want := range map[string]string{
		"":                                   "lists no users",
		"users: [{name: a, prefix: [a/]}]":   `unknown field "prefix"`,
		"users: [{name: a, prefixes: [a]}]":  "ends with a slash",
		`users: [{name: a, prefixes: [""]}]`: "a prefix is empty",
		"users: [{name: a}, {name: root}]":   "root already has full access",
		"users: [{name: a}, {admin: true}]":  "printable characters",
	} {
		root.Run("auth", "apply", usersFile(t, text)).Want(t, app.ExitUsage, want)
	}
	wantUsers(remaining...)
}
