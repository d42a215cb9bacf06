package admin

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

func newAuthApplyCommand(a *app.App) *cobra.Command {
	cmd := authCommand(a, "apply FILE", "Make users and their permissions match a file", applyUsers)
	cmd.Long = `Give the users in a YAML file exactly the permissions that it lists, and delete the users
that an earlier file listed but this one does not. Users that were never listed are left
alone. Missing users are created without a password. Clients whose permissions stay the
same are not interrupted. If a user is listed twice, the entries add up.

  users:
    - {name: k8s/billing/api, prefixes: [billing/], read_only_prefixes: [orders/]}
    - {name: alice, admin: true}`
	return cmd
}

func applyUsers(ctx context.Context, op operator, args []string) error {
	wanted, err := readGrants(args[0])
	if err != nil {
		return &app.UsageError{Err: err}
	}
	var lines []string
	err = op.cluster.Apply(ctx, op.space, wanted, func(user, how string) { lines = append(lines, how+" user "+output.Visible(user)) })
	if err != nil {
		return err
	}
	return op.printText(cmp.Or(strings.Join(lines, "\n"), "nothing to change"))
}

// readGrants reads the file of "auth apply".
func readGrants(path string) (map[string]admin.Grants, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var file struct {
		Users []struct {
			Name     string   `json:"name"`
			Admin    bool     `json:"admin"`
			Prefixes []string `json:"prefixes"`
			ReadOnly []string `json:"read_only_prefixes"`
		} `json:"users"`
	}
	if err := yaml.UnmarshalStrict(text, &file); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if file.Users == nil {
		return nil, fmt.Errorf(`%s lists no users; to delete all that were applied, write "users: []"`, path)
	}
	wanted := map[string]admin.Grants{}
	for _, user := range file.Users {
		grants, listed := wanted[user.Name]
		if !listed {
			grants.Prefixes = map[string]admin.Access{}
		}
		grants.Admin = grants.Admin || user.Admin
		for _, prefix := range user.ReadOnly {
			if _, granted := grants.Prefixes[prefix]; !granted {
				grants.Prefixes[prefix] = admin.ReadOnly
			}
		}
		for _, prefix := range user.Prefixes {
			grants.Prefixes[prefix] = admin.ReadWrite
		}
		wanted[user.Name] = grants
	}
	return wanted, nil
}
