package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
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

"auth grant" gives a user everything a client needs for the locks under a prefix, and
nothing else. Rights are enforced from "auth enable" on; then only root may use these
commands.

A user's rights are kept in the etcd role USER.locks. To share a role among users, or to give
another user the role root, use etcdctl.`,
		Example: `  fencelock auth user add root
  fencelock auth grant billing --prefix orders/
  fencelock auth enable`,
		Args: app.NoSuchCommand,
		RunE: app.CommandMissing,
	}
	cmd.AddCommand(newAuthEnableCommand(a), newAuthDisableCommand(a), newAuthGrantCommand(a), newAuthRevokeCommand(a),
		newAuthListCommand(a), newAuthUserCommand(a))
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
does not exist. The prefix orders/ does not include the
lock orders. The command prints all prefixes that the user has afterwards.

With --read-only the user may look at these locks, their history and their records, but
not take, break or write them. A grant replaces an earlier one for the same prefix.

` + passwordHelp,
		Example: `  fencelock auth grant billing --prefix orders/                  # asks for its password
  fencelock auth grant billing --prefix orders/ --no-password    # its certificate's common name is billing
  fencelock auth grant support --prefix orders/ --read-only      # may look, but not break`,
		Args: app.Args(1, 1, "USER"),
		RunE: operate(a, func(ctx context.Context, op operator, args []string) error {
			user := args[0]
			ask := func() (string, error) { return secret.read(ctx, a, user) }
			access := admin.ReadWrite
			if readOnly {
				access = admin.ReadOnly
			}
			if err := op.cluster.Grant(ctx, user, op.space, prefix, access, ask); err != nil {
				return err
			}
			return op.printPrefixes(ctx, user, "")
		}),
	}
	addPrefixFlag(cmd, &prefix)
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "allow looking at the locks, but not taking, breaking or writing them")
	secret.addFlag(cmd)
	return cmd
}

func newAuthRevokeCommand(a *app.App) *cobra.Command {
	var prefix string
	cmd := authCommand(a, "revoke USER --prefix PREFIX/", "Take a prefix away from a user",
		func(ctx context.Context, op operator, args []string) error {
			if err := op.cluster.Revoke(ctx, args[0], op.space, prefix); err != nil {
				return err
			}
			return op.printPrefixes(ctx, args[0], prefix)
		})
	cmd.Long = `Take a prefix that "auth grant" has given away from a user, and print the prefixes that are
left. Wider and narrower prefixes stay. If the user was not granted this one, the exit code is 4.`
	addPrefixFlag(cmd, &prefix)
	return cmd
}

func addPrefixFlag(cmd *cobra.Command, prefix *string) {
	cmd.Flags().StringVar(prefix, "prefix", "", "prefix of the locks' names, ending with a slash: orders/")
}

// printPrefixes prints all prefixes that a user has. It warns of those that only seem to be read-only, and if the user
// still has the prefix that was revoked, which may be empty.
func (op operator) printPrefixes(ctx context.Context, name, revoked string) error {
	has, err := op.cluster.Rights(ctx, name, op.space)
	if err != nil {
		return err
	}
	covering := func(prefixes []string, prefix string) int {
		return slices.IndexFunc(prefixes, func(wider string) bool { return strings.HasPrefix(prefix, wider) })
	}
	for _, prefix := range has.ReadOnly {
		if i := covering(has.ReadWrite, prefix); i >= 0 {
			op.Note(fmt.Sprintf("warning: rights add up: %s may still take, break and write under %s, through the right to %s",
				name, output.Visible(prefix), output.Visible(has.ReadWrite[i])))
		}
	}
	all := slices.Concat(has.ReadWrite, has.ReadOnly)
	if i := covering(all, revoked); i >= 0 {
		op.Note(fmt.Sprintf("warning: rights add up: %s still has access under %s, through the right to %s",
			name, output.Visible(revoked), output.Visible(all[i])))
	}
	var rights []string
	describe := func(verb string, prefixes []string) {
		if len(prefixes) > 0 {
			rights = append(rights, verb+" the locks, records and semaphores under "+output.Visible(strings.Join(prefixes, ", ")))
		}
	}
	describe("use", has.ReadWrite)
	describe("look at", has.ReadOnly)
	text := "user " + name + " may " + strings.Join(rights, ", and ")
	if len(rights) == 0 {
		text = "user " + name + " has no prefixes"
	}
	if has.Root || len(has.Others) > 0 {
		text += `; it has other rights, too: see "fencelock auth list"`
	}
	return op.printText(text)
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
