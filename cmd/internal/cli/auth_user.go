package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/term"
)

func newAuthUserCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{Use: "user", Short: "Add, change and list users", Args: noSuchCommand, RunE: commandMissing}
	cmd.AddCommand(newUserAddCommand(a), newUserPasswordCommand(a), newAuthListCommand(a, "List users and their roles", admin.users),
		newUserDeleteCommand(a),
		userCommand(a, "grant USER ROLE", "Give a user a role", 2, func(ctx context.Context, a admin, args []string) error {
			return a.giveRole(ctx, args[0], args[1])
		}),
		userCommand(a, "revoke USER ROLE", "Take a role from a user", 2, func(ctx context.Context, a admin, args []string) error {
			return a.change(ctx, fmt.Sprintf("take role %s from user %s", args[1], args[0]), with2(a.etcd.UserRevokeRole, args[0], args[1]))
		}),
	)
	return cmd
}

// userCommand returns a command whose arguments are names and which prints nothing.
func userCommand(a *app, use, short string, names int, run func(context.Context, admin, []string) error) *cobra.Command {
	_, want, _ := strings.Cut(use, " ")
	return &cobra.Command{
		Use:   use,
		Short: short,
		Args:  arguments(names, names, strings.ReplaceAll(want, " ", " and ")),
		RunE:  a.asAdmin(run),
	}
}

func newUserAddCommand(a *app) *cobra.Command {
	var secret password
	cmd := userCommand(a, "add USER", "Add a user", 1, func(ctx context.Context, admin admin, args []string) error {
		if err := checkAuthName("user", args[0]); err != nil {
			return err
		}
		return admin.addUser(ctx, args[0], secret)
	})
	cmd.Long = "Add a user, who has no rights until given a role.\n\n" + passwordHelp
	secret.addFlag(cmd)
	return cmd
}

func newUserPasswordCommand(a *app) *cobra.Command {
	cmd := userCommand(a, "passwd USER", "Change a user's password", 1, func(ctx context.Context, admin admin, args []string) error {
		text, err := admin.readPassword(ctx, args[0])
		if err != nil {
			return err
		}
		return admin.change(ctx, "change the password of user "+args[0], with2(admin.etcd.UserChangePassword, args[0], text))
	})
	cmd.Long = "Change a user's password, and log the user out everywhere.\n\n" + passwordSources
	return cmd
}

func newUserDeleteCommand(a *app) *cobra.Command {
	cmd := userCommand(a, "delete USER", "Delete a user and its own role", 1, func(ctx context.Context, admin admin, args []string) error {
		return admin.deleteUser(ctx, args[0])
	})
	cmd.Long = `Delete a user, and the role USER.locks that "auth grant" has created for it. If other
users have that role, it is kept, and there is a warning.`
	return cmd
}

// ownRole returns the role that "auth grant" creates for a user.
func ownRole(user string) string { return user + ".locks" }

// deleteUser deletes a user and its own role, which a later user of that name would inherit. The
// role goes first, so that an interrupted command can be repeated.
func (a admin) deleteUser(ctx context.Context, user string) error {
	users, err := a.users(ctx)
	if err != nil {
		return err
	}
	role, exists := ownRole(user), false
	var others []string
	for _, u := range users {
		if u.Name == user {
			exists = true
		} else if slices.Contains(u.Roles, role) {
			others = append(others, visible(u.Name))
		}
	}
	if exists && len(others) == 0 {
		err := a.change(ctx, "delete role "+role, with(a.etcd.RoleDelete, role))
		if err != nil && !errors.Is(err, rpctypes.ErrRoleNotFound) {
			return err
		}
	}
	if err := a.change(ctx, "delete user "+user, with(a.etcd.UserDelete, user)); err != nil {
		return err
	}
	if len(others) > 0 {
		a.note(fmt.Sprintf(`warning: kept the role %s, because other users have it: %s; "auth grant %s" would give its rights back`,
			visible(role), strings.Join(others, ", "), visible(user)))
	}
	return nil
}

func (a admin) addUser(ctx context.Context, user string, secret password) error {
	text := ""
	if !secret.none {
		var err error
		if text, err = a.readPassword(ctx, user); err != nil {
			return err
		}
	}
	return a.change(ctx, "add user "+user, func(ctx context.Context) error {
		_, err := a.etcd.UserAddWithOptions(ctx, user, text, &clientv3.UserAddOptions{NoPassword: secret.none})
		return err
	})
}

// giveRole gives a user a role. It can be repeated.
func (a admin) giveRole(ctx context.Context, user, role string) error {
	return a.change(ctx, fmt.Sprintf("give role %s to user %s", role, user), with2(a.etcd.UserGrantRole, user, role))
}

// authUser is a user with its roles.
type authUser struct {
	Name  string   `json:"name"`
	Roles []string `json:"roles"`
}

type authUsers []authUser

func (a admin) users(ctx context.Context) (authUsers, error) {
	list := authUsers{}
	err := a.look(ctx, "list users", func(ctx context.Context) error {
		names, err := a.etcd.UserList(ctx)
		if err != nil {
			return err
		}
		for _, name := range names.Users {
			user, err := a.etcd.UserGet(ctx, name)
			if isAny(err, rpctypes.ErrUserNotFound) {
				continue // deleted in the meantime
			}
			if err != nil {
				return err
			}
			list = append(list, authUser{name, append([]string{}, user.Roles...)})
		}
		return nil
	})
	return list, err
}

func (list authUsers) table(w io.Writer) {
	row(w, "USER", "ROLES")
	for _, u := range list {
		row(w, visible(u.Name), strings.Join(u.Roles, ", "))
	}
}

const (
	// passwordVariable is the variable with the new password, for scripts.
	passwordVariable = "FENCELOCK_NEW_PASSWORD"

	passwordSources = "The new password is read from " + passwordVariable + `, from the first line of
standard input, or from a prompt on a terminal.`

	passwordHelp = passwordSources + ` With --no-password the user can only log in
with a certificate whose common name is its name.`

	// maxPassword is bcrypt's limit, in bytes.
	maxPassword = 72
)

// password says how a new user logs in.
type password struct {
	none bool // with a certificate instead
}

func (p *password) addFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&p.none, "no-password", false, "the user logs in with a certificate, whose common name is its name")
}

// readPassword returns the new password of a user.
func (a *app) readPassword(ctx context.Context, user string) (string, error) {
	text := a.env(passwordVariable)
	if text == "" {
		var err error
		if text, err = a.askPassword(ctx, user); err != nil {
			return "", fmt.Errorf("read the new password: %w", err)
		}
	}
	switch {
	case text == "":
		return "", &usageError{err: errors.New("the new password is empty; set " + passwordVariable + ", or write it to standard input; for a user who logs in with a certificate, pass --no-password")}
	case len(text) > maxPassword:
		return "", &usageError{err: fmt.Errorf("the new password has %d bytes; want at most %d", len(text), maxPassword)}
	case !utf8.ValidString(text):
		return "", &usageError{err: errors.New("the new password is not UTF-8 text")}
	}
	return text, nil
}

func (a *app) askPassword(ctx context.Context, user string) (string, error) {
	if file, ok := a.Stdin.(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		return a.promptPassword(ctx, file, user)
	}
	// Read a little more than is allowed, to detect passwords that are too long.
	line, err := bufio.NewReader(io.LimitReader(a.Stdin, maxPassword+3)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	return strings.TrimRight(line, "\r\n"), nil
}

// promptPassword prompts for the password twice, without an echo. It returns when ctx
// ends; the pending read then ends with the process.
func (a *app) promptPassword(ctx context.Context, file *os.File, user string) (string, error) {
	before, err := term.GetState(int(file.Fd()))
	if err != nil {
		return "", err
	}
	type answer struct {
		text string
		err  error
	}
	done := make(chan answer, 1)
	go func() {
		text, err := a.promptTwice(int(file.Fd()), user)
		done <- answer{text, err}
	}()
	select {
	case got := <-done:
		return got.text, got.err
	case <-ctx.Done():
		return "", errors.Join(ctx.Err(), term.Restore(int(file.Fd()), before))
	}
}

func (a *app) promptTwice(fd int, user string) (string, error) {
	var texts [2]string
	for i, prompt := range []string{"New password for " + user + ": ", "Repeat the password: "} {
		fmt.Fprint(a.Stderr, prompt)
		text, err := term.ReadPassword(fd)
		fmt.Fprintln(a.Stderr)
		if err != nil {
			return "", err
		}
		texts[i] = string(text)
	}
	if texts[0] != texts[1] {
		return "", errors.New("the passwords do not match")
	}
	return texts[0], nil
}

// checkAuthName returns an error for names that are hard to type or to read.
func checkAuthName(kind, name string) error {
	if name == "" || len(name) > 64 || name != visible(name) || strings.ContainsAny(name, ": ") {
		return &usageError{err: fmt.Errorf("%s %q: want 1 to 64 printable characters, without ':' or spaces", kind, name)}
	}
	return nil
}
