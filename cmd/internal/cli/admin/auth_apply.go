package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v2"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

func newAuthApplyCommand(a *app.App) *cobra.Command {
	cmd := authCommand(a, "apply FILE", "Make users and their permissions match a file", warnIfAuthIsOff(applyUsers))
	cmd.Long = `Give the users in a YAML file exactly the permissions that it lists, and delete the users
that an earlier file listed but this one does not.

Users that were never listed are left alone. Missing users are created without a password.
If a user is listed twice, the entries add up. A listed user loses all other grants and
etcd roles, including shared roles and those in other namespaces.

` + sharedSessions + `

  users:
    - {name: k8s/billing/api, prefixes: [billing/], read_only_prefixes: [orders/]}
    - {name: alice, admin: true}`
	cmd.Example = "  fencelock auth apply users.yaml"
	return cmd
}

func applyUsers(ctx context.Context, op operator, args []string) error {
	wanted, err := readGrants(args[0])
	if err != nil {
		return &app.UsageError{Err: err}
	}
	caller, err := op.client.User(op.cfg)
	if err != nil {
		return err
	}

	var lines []string
	changed := func(user, how string) { lines = append(lines, how+" user "+output.Visible(user)) }
	overrides, err := op.cluster.Apply(ctx, op.space, wanted, caller, changed)
	op.warnOfOverrides(overrides)
	if err != nil {
		for _, line := range lines {
			op.report(line)
		}
		return err
	}
	return op.printText(cmp.Or(strings.Join(lines, "\n"), "nothing to change"))
}

// userList is the format of the file that "auth apply" reads.
type userList struct {
	Users []listedUser `yaml:"users"`
}

type listedUser struct {
	Name     string   `yaml:"name"`
	Admin    bool     `yaml:"admin"`
	Prefixes []string `yaml:"prefixes"`
	ReadOnly []string `yaml:"read_only_prefixes"`
}

// readGrants reads a userList. It does not convert the YAML to JSON first, which would turn the name 00123 into 83.
func readGrants(path string) (map[string]admin.Grants, error) {
	in, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer in.Close()

	documents := yaml.NewDecoder(in)
	documents.SetStrict(true)
	var file userList
	if err := documents.Decode(&file); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if file.Users == nil {
		return nil, fmt.Errorf(`%s lists no users; to delete all that were applied, write "users: []"`, path)
	}
	if err := documents.Decode(new(any)); !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%s has more than one YAML document; list all users in the first", path)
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
