package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

// NewAuthCommand returns the command "auth".
func NewAuthCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "auth",
		Short: "Manage users and their rights",
		Long: `Manage users and their rights. Users log in with a password (--user, and the variable
FENCELOCK_CLIENT_PASSWORD), or with a certificate whose common name is the user's name.
Rights belong to roles, and users have roles.

"auth grant" gives a user everything a client needs for the locks under a prefix, and
nothing else. Rights are enforced from "auth enable" on; then only root may use these
commands.`,
		Example: `  fencelock auth user add root
  fencelock auth grant billing --prefix orders/
  fencelock auth enable`,
		Args: app.NoSuchCommand,
		RunE: app.CommandMissing,
	}
	cmd.AddCommand(newAuthEnableCommand(a), newAuthDisableCommand(a), newAuthStatusCommand(a), newAuthGrantCommand(a),
		newAuthUserCommand(a), newAuthRoleCommand(a))
	return cmd
}

// authCommand returns a subcommand whose arguments are the words of use between its name and its flags.
func authCommand(a *app.App, use, short string, run operation) *cobra.Command {
	positional, _, _ := strings.Cut(use, " --")
	names := strings.Fields(positional)[1:]
	return &cobra.Command{
		Use:   use,
		Short: short,
		Args:  app.Args(len(names), len(names), cmp.Or(strings.Join(names, " and "), "no arguments")),
		RunE:  operate(a, run),
	}
}

func newAuthGrantCommand(a *app.App) *cobra.Command {
	var prefix string
	var readOnly bool
	var secret password
	cmd := &cobra.Command{
		Use:   "grant USER --prefix PREFIX/",
		Short: "Let a user work with the locks under a prefix",
		Long: `Let a user work with the locks under a prefix: read and write their queues, fences,
records and semaphores in the namespace, and nothing else. The user is created if it
does not exist, and so is its role, USER.locks. The prefix orders/ does not include the
lock orders. The command prints all prefixes that the user has afterwards.

With --read-only the user may look at these locks, their history and their records, but
not take, break or write them. A grant replaces an earlier one for the same prefix; to
take it back, run "fencelock auth role revoke USER.locks --prefix PREFIX/".

` + passwordHelp,
		Example: `  fencelock auth grant billing --prefix orders/                  # asks for its password
  fencelock auth grant billing --prefix orders/ --no-password    # its certificate's common name is billing
  fencelock auth grant support --prefix orders/ --read-only      # may look, but not break`,
		Args: app.Args(1, 1, "USER"),
		RunE: operate(a, func(ctx context.Context, op operator, args []string) error {
			user := args[0]
			ask := func() (string, error) { return secret.read(ctx, a, user) }
			if err := op.cluster.Grant(ctx, user, op.space, prefix, accessOf(readOnly), ask); err != nil {
				return err
			}
			return op.printPrefixes(ctx, a, user)
		}),
	}
	addPrefixFlag(cmd, &prefix)
	addReadOnlyFlag(cmd, &readOnly)
	secret.addFlag(cmd)
	return cmd
}

func addReadOnlyFlag(cmd *cobra.Command, readOnly *bool) {
	cmd.Flags().BoolVar(readOnly, "read-only", false, "allow looking at the locks, but not taking, breaking or writing them")
}

func accessOf(readOnly bool) admin.Access {
	if readOnly {
		return admin.ReadOnly
	}
	return admin.ReadWrite
}

func addPrefixFlag(cmd *cobra.Command, prefix *string) {
	cmd.Flags().StringVar(prefix, "prefix", "", "prefix of the locks' names, ending with a slash: orders/")
}

// printPrefixes prints all prefixes that a user has through its roles, and warns of those that only
// seem to be read-only.
func (op operator) printPrefixes(ctx context.Context, a *app.App, name string) error {
	user, err := op.cluster.User(ctx, name)
	if err != nil {
		return err
	}
	var writable, readable []string
	more := ""
	for _, name := range user.Roles {
		role, err := op.cluster.Role(ctx, name)
		if err != nil {
			return err
		}
		prefixes, others := role.Prefixes(op.space)
		writable = append(writable, prefixes[admin.ReadWrite]...)
		readable = append(readable, prefixes[admin.ReadOnly]...)
		if len(others) > 0 || name == admin.Root {
			more = `; it has other rights, too: see "fencelock auth role list"`
		}
	}
	for _, prefix := range readable {
		if i := slices.IndexFunc(writable, func(wider string) bool { return strings.HasPrefix(prefix, wider) }); i >= 0 {
			a.Note(fmt.Sprintf("warning: rights add up: %s may still take, break and write under %s, through the right to %s",
				name, output.Visible(prefix), output.Visible(writable[i])))
		}
	}
	var rights []string
	describe := func(verb string, prefixes []string) {
		if len(prefixes) > 0 {
			slices.Sort(prefixes)
			list := output.Visible(strings.Join(slices.Compact(prefixes), ", "))
			rights = append(rights, verb+" the locks, records and semaphores under "+list)
		}
	}
	describe("use", writable)
	describe("look at", readable)
	return op.printText(fmt.Sprintf("user %s may %s%s", name, strings.Join(rights, ", and "), more))
}

func newAuthEnableCommand(a *app.App) *cobra.Command {
	cmd := authCommand(a, "enable", "Turn authentication on", func(ctx context.Context, op operator, _ []string) error {
		list, err := op.cluster.Members(ctx) // now: afterwards, this connection may have no user
		if err != nil {
			return err
		}
		if err := op.cluster.EnableAuth(ctx); err != nil {
			return err
		}
		if exposed := list.ExposedPeers(); len(exposed) > 0 {
			a.Note("warning: the peer port has no TLS at " + strings.Join(exposed, ", ") + ": anyone who can reach it can become root; " +
				`let only members reach it, or use the peer certificates of "fencelock cert create"`)
		}
		return op.printText("authentication is on")
	})
	cmd.Long = `Turn authentication on. The user root must exist, and is given the role root. From then
on every request needs a user, by password or certificate.`
	return cmd
}

func newAuthDisableCommand(a *app.App) *cobra.Command {
	const short = "Turn authentication off, which gives everyone full access"
	return authCommand(a, "disable", short, func(ctx context.Context, op operator, _ []string) error {
		if err := op.cluster.DisableAuth(ctx); err != nil {
			return err
		}
		return op.printText("authentication is off: anyone who can reach a member has full access")
	})
}

func newAuthStatusCommand(a *app.App) *cobra.Command {
	return authCommand(a, "status", "Show whether authentication is on", func(ctx context.Context, op operator, _ []string) error {
		enabled, revision, err := op.cluster.AuthStatus(ctx)
		if err != nil {
			return err
		}
		return op.print(authState{Enabled: enabled, Revision: revision})
	})
}

// authState is the result of "auth status".
type authState struct {
	Enabled  bool   `json:"enabled"`
	Revision uint64 `json:"revision,string"` // rises with each change of users and roles
}

func (s authState) Table(w io.Writer) {
	output.Row(w, "ENABLED", "REVISION")
	output.Row(w, strconv.FormatBool(s.Enabled), strconv.FormatUint(s.Revision, 10))
}
