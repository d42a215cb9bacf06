package admin

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

func newAuthUserCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Add and delete users, and change passwords",
		Args:  app.NoSuchCommand,
		RunE:  app.CommandMissing,
	}
	cmd.AddCommand(newUserAddCommand(a), newUserPasswordCommand(a), newUserDeleteCommand(a))
	return cmd
}

func newUserAddCommand(a *app.App) *cobra.Command {
	var secret password
	cmd := authCommand(a, "add USER", "Add a user", func(ctx context.Context, op operator, args []string) error {
		if err := admin.CheckName(args[0]); err != nil { // reject a bad name before prompting
			return err
		}
		text, err := secret.read(ctx, a, args[0])
		if err != nil {
			return err
		}
		return op.cluster.AddUser(ctx, args[0], text)
	})

	cmd.Long = `Add a user with no permissions. Use this command to create root. You do not need it for
other users, because "auth grant" creates them.` + "\n\n" + passwordSources
	cmd.Example = "  fencelock auth user add root"
	secret.addFlag(cmd)
	return cmd
}

func newUserPasswordCommand(a *app.App) *cobra.Command {
	change := func(ctx context.Context, op operator, args []string) error {
		text, err := readPassword(ctx, a, args[0])
		if err != nil {
			return err
		}
		return op.cluster.SetPassword(ctx, args[0], text)
	}

	cmd := authCommand(a, "passwd USER", "Change a user's password", warnIfAuthIsOff(change))
	cmd.Long = "Change a user's password and log the user out everywhere.\n\n" + passwordSources
	cmd.Example = "  fencelock auth user passwd billing"
	return cmd
}

func newUserDeleteCommand(a *app.App) *cobra.Command {
	remove := func(ctx context.Context, op operator, args []string) error {
		user := args[0]
		others, err := op.cluster.DeleteUser(ctx, user)
		if err == nil && len(others) > 0 {
			a.Note(fmt.Sprintf(`warning: kept the role %s, because other users have it: %s; "auth grant %s" would give its rights back`,
				output.Visible(admin.OwnRole(user)), output.Visible(strings.Join(others, ", ")), output.Visible(user)))
		}
		return err
	}

	cmd := authCommand(a, "delete USER", "Delete a user and its permissions", warnIfAuthIsOff(remove))
	cmd.Long = `Delete a user and the role USER.locks that "auth grant" created for it. If other users
have that role too, the command keeps the role and prints a warning.`
	cmd.Example = "  fencelock auth user delete billing"
	return cmd
}
