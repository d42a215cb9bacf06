package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v2"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/yamlfile"
)

func newAuthApplyCommand(a *app.App) *cobra.Command {
	var dryRun bool
	apply := func(ctx context.Context, op operator, args []string) error {
		return op.applyUsers(ctx, args[0], dryRun)
	}
	cmd := authCommand(a, "apply FILE", "Make users and their permissions match a file", warnIfAuthIsOff(apply))
	cmd.Long = `Give the users in a YAML file exactly the permissions that it lists, and delete the users
that an earlier file listed but this one does not. If FILE is "-", it is standard input.

Users that were never listed are left alone. Missing users are created without a password.
If a user is listed twice, the entries add up. A listed user loses all other grants and
etcd roles, including shared roles and those in other namespaces. The file is refused if an
entry lets its user write all of one of that entry's read-only prefixes.

With --dry-run, the command changes nothing. It lists the users that it would delete,
update and add, with each right that they would lose (-) or gain (+). If the command is
interrupted, repeat it.

` + sharedSessions + `

  users:
    - {name: k8s/billing/api, prefixes: [billing/], read_only_prefixes: [orders/]}
    - {name: alice, admin: true}`
	cmd.Example = `  fencelock auth apply users.yaml --dry-run
  fencelock auth apply users.yaml`
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would change, and change nothing")
	return cmd
}

const nothingToChange = "nothing to change"

func (op operator) applyUsers(ctx context.Context, file string, dryRun bool) error {
	path, stdin, err := op.FileArg(file)
	if err != nil {
		return err
	}
	wanted, err := app.RunCancelable(ctx, func() (map[string]admin.Grants, error) { return readGrants(path, stdin) })
	if err != nil && ctx.Err() != nil {
		return err
	}
	if err != nil {
		return &app.UsageError{Err: err}
	}
	caller, err := op.client.User(op.cfg)
	if err != nil {
		return err
	}

	plan, err := op.cluster.Plan(ctx, op.space, wanted, caller)
	if err != nil {
		return err
	}
	if dryRun {
		if err := op.print(authPlanOf(plan.Changes)); err != nil {
			return err
		}
		if plan.Refusals != nil {
			return plan.Refusals
		}
		return op.checkOverrides(plan, wanted, "the file can be applied")
	}

	show, end := op.Progress("changing " + output.Count(len(plan.Changes), "user"))
	begun, err := op.cluster.Apply(ctx, plan, show)
	end()

	var lines []string
	for _, change := range begun {
		_, done := actionOf(change)
		lines = append(lines, done+" user "+output.Visible(change.User))
	}
	if err == nil {
		err = op.checkOverrides(plan, wanted, "the file was applied")
	}
	if err != nil {
		for _, line := range lines {
			op.report(line)
		}
		return err
	}
	return op.printText(cmp.Or(strings.Join(lines, "\n"), nothingToChange))
}

// checkOverrides reports what lets users write under their read-only prefixes. What the file itself grants comes from
// entries that add up, and causes a warning. Any other right was not asked for, and is an error.
func (op operator) checkOverrides(plan admin.Plan, wanted map[string]admin.Grants, outcome string) error {
	var unwanted []string
	for _, o := range plan.Overrides {
		defeats, exceptions := explain([]admin.Override{o}, canModify)
		if o.Role == admin.OwnRole(o.User) || (o.Role == admin.Root && wanted[o.User].Admin) {
			op.warnOfRights(defeats)
		} else {
			unwanted = append(unwanted, defeats...)
		}
		op.warnOfRights(exceptions)
	}
	return defeated(outcome, unwanted)
}

// maxUserListSize is the size limit of the file that "auth apply" reads, in bytes. It leaves room for 100,000 users.
const maxUserListSize = 16 << 20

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

// check returns an error if the entry lets its user write all of one of its read-only prefixes.
func (u listedUser) check() error {
	for _, readOnly := range u.ReadOnly {
		refuse := func(cause string) error {
			return fmt.Errorf("user %s: %s would not be read-only, because permissions are cumulative and %s; remove one of the two",
				output.Visible(u.Name), locksUnder(readOnly), cause)
		}

		if u.Admin {
			return refuse("the user is an administrator")
		}
		for _, prefix := range u.Prefixes {
			if strings.HasSuffix(prefix, "/") && strings.HasPrefix(readOnly, prefix) { // without the slash, Apply refuses it
				return refuse("its prefixes include " + output.Visible(prefix))
			}
		}
	}
	return nil
}

// readGrants reads a userList. It does not convert the YAML to JSON first, which would turn the name 00123 into 83.
func readGrants(path string, stdin io.Reader) (map[string]admin.Grants, error) {
	text, err := yamlfile.Read(path, stdin, maxUserListSize)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	var file userList
	if err := yaml.UnmarshalStrict(text, &file); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if file.Users == nil {
		return nil, fmt.Errorf(`%s lists no users; to delete all that were applied, write "users: []"`, path)
	}

	wanted := map[string]admin.Grants{}
	for _, user := range file.Users {
		if err := user.check(); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}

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
