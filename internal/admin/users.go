package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Root is the name of the user, and of the role, that has all rights. Any user with the role is an administrator.
const Root = "root"

// User is a user with the names of its roles.
type User struct {
	Name  string
	Roles []string
}

// CheckName returns an error that matches [fencing.ErrInvalidName] if the name of a user
// would be hard to type or to read.
func CheckName(name string) error {
	invalid := func(r rune) bool { return !unicode.IsPrint(r) || r == ':' || r == ' ' }
	if name == "" || len(name) > 255 || !utf8.ValidString(name) || strings.ContainsFunc(name, invalid) {
		return fmt.Errorf("%w %q: want 1 to 255 printable characters, without ':' or spaces", fencing.ErrInvalidName, name)
	}
	return nil
}

// User returns one user, or an error that matches [ErrNotFound].
func (c *Client) User(ctx context.Context, name string) (User, error) {
	resp, err := read(ctx, c, "read user "+name, func(ctx context.Context) (*clientv3.AuthUserGetResponse, error) {
		return c.etcd.UserGet(ctx, name)
	})
	if err != nil {
		return User{}, err
	}
	return User{Name: name, Roles: resp.Roles}, nil
}

// Users returns all users.
func (c *Client) Users(ctx context.Context) ([]User, error) {
	resp, err := read(ctx, c, "list users", c.etcd.UserList)
	if err != nil {
		return nil, err
	}
	return readEach(ctx, resp.Users, c.User)
}

// readEach reads users or roles by name, and skips any that have been deleted in the meantime.
func readEach[T any](ctx context.Context, names []string, get func(context.Context, string) (T, error)) ([]T, error) {
	var list []T
	for _, name := range names {
		item, err := get(ctx, name)
		if errors.Is(err, ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		list = append(list, item)
	}
	return list, nil
}

// AddUser adds a user without rights. If password is empty, the user can log in only with a
// certificate whose common name is the user's name.
func (c *Client) AddUser(ctx context.Context, name, password string) error {
	if err := CheckName(name); err != nil {
		return err
	}
	if password != "" && c.cleartext != nil {
		return c.cleartext
	}
	return c.write(ctx, "add user "+name, func(ctx context.Context) (any, error) {
		return c.etcd.UserAddWithOptions(ctx, name, password, &clientv3.UserAddOptions{NoPassword: password == ""})
	})
}

// SetPassword changes a user's password, which logs the user out everywhere.
func (c *Client) SetPassword(ctx context.Context, user, password string) error {
	if c.cleartext != nil {
		return c.cleartext
	}
	return c.write(ctx, "change the password of user "+user, func(ctx context.Context) (any, error) {
		return c.etcd.UserChangePassword(ctx, user, password)
	})
}

func (c *Client) grantRole(ctx context.Context, user, role string) error {
	return c.write(ctx, fmt.Sprintf("give role %s to user %s", role, user), func(ctx context.Context) (any, error) {
		return c.etcd.UserGrantRole(ctx, user, role)
	})
}

// revokeRole removes a role from a user, if the user still has it.
func (c *Client) revokeRole(ctx context.Context, user, role string) error {
	err := c.write(ctx, fmt.Sprintf("take role %s from user %s", role, user), func(ctx context.Context) (any, error) {
		return c.etcd.UserRevokeRole(ctx, user, role)
	})
	if errors.Is(err, rpctypes.ErrRoleNotGranted) {
		return nil
	}
	return err
}

// OwnRole returns the name of the role that [Client.Grant] creates for a user.
func OwnRole(user string) string { return user + ".locks" }

// Grant gives a user access to the locks under a prefix, or to all locks if the prefix is empty, through the
// user's [OwnRole]. If the user does not exist, Grant calls password and adds the user, as [Client.AddUser] does.
func (c *Client) Grant(ctx context.Context, user string, space keys.Space, prefix string, access Access,
	password func() (string, error)) error {
	if err := errors.Join(checkNewPrefix(prefix), CheckName(user)); err != nil {
		return err
	}
	if user == Root {
		return fmt.Errorf("%w: root already has full access", fencing.ErrInvalidName)
	}

	if err := c.ensureUser(ctx, user, password); err != nil {
		return err
	}

	role := OwnRole(user)
	if err := c.ensureRole(ctx, role); err != nil {
		return err
	}
	if err := c.grantPrefix(ctx, role, space, prefix, access); err != nil {
		return err
	}
	return c.grantRole(ctx, user, role)
}

// Revoke undoes [Client.Grant]. If the user was not granted this prefix, the error matches [ErrNotFound].
func (c *Client) Revoke(ctx context.Context, user string, space keys.Space, prefix string) error {
	if err := checkPrefix(prefix); err != nil {
		return err
	}
	if _, err := c.User(ctx, user); err != nil {
		return err
	}
	return c.revokePrefix(ctx, OwnRole(user), space, prefix)
}

// GrantAdmin makes a user an administrator, with the same rights as root. It adds a missing user as [Client.Grant] does.
func (c *Client) GrantAdmin(ctx context.Context, user string, password func() (string, error)) error {
	if err := CheckName(user); err != nil {
		return err
	}

	if err := c.ensureUser(ctx, user, password); err != nil {
		return err
	}
	if err := c.ensureRole(ctx, Root); err != nil {
		return err
	}
	return c.grantRole(ctx, user, Root)
}

// RevokeAdmin undoes [Client.GrantAdmin]. If the user is not an administrator, the error matches [ErrNotFound].
func (c *Client) RevokeAdmin(ctx context.Context, user string) error {
	if user == Root {
		return fmt.Errorf("%w: root is always an administrator", fencing.ErrInvalidName)
	}
	return c.write(ctx, fmt.Sprintf("take role %s from user %s", Root, user), func(ctx context.Context) (any, error) {
		return c.etcd.UserRevokeRole(ctx, user, Root)
	})
}

// Rights is what a user may do, through all its roles.
type Rights struct {
	Root                bool
	ReadWrite, ReadOnly []string     // prefixes of names, sorted; "" stands for all locks
	Others              []Permission // permissions in other namespaces, or granted by other tools
}

// Rights returns a user's rights, or an error that matches [ErrNotFound].
func (c *Client) Rights(ctx context.Context, name string, space keys.Space) (Rights, error) {
	user, err := c.User(ctx, name)
	if err != nil {
		return Rights{}, err
	}
	roles, err := readEach(ctx, user.Roles, c.permissions)
	if err != nil {
		return Rights{}, err
	}

	rights := rightsOf(slices.Concat(roles...), space)
	rights.Root = name == Root || slices.Contains(user.Roles, Root)
	return rights, nil
}

func (c *Client) ensureUser(ctx context.Context, user string, password func() (string, error)) error {
	if _, err := c.User(ctx, user); !errors.Is(err, ErrNotFound) {
		return err
	}

	text, err := password()
	if err != nil {
		return err
	}
	if err := c.AddUser(ctx, user, text); !errors.Is(err, rpctypes.ErrUserAlreadyExist) {
		return err
	}
	return nil
}

// DeleteUser deletes a user and its [OwnRole], which a later user of the same name would otherwise
// inherit. If other users have that role, the role is kept, and DeleteUser returns their names.
func (c *Client) DeleteUser(ctx context.Context, user string) (sharedWith []string, err error) {
	users, err := c.Users(ctx)
	if err != nil {
		return nil, err
	}
	return c.deleteUser(ctx, user, users)
}

// deleteUser is like [Client.DeleteUser], but consults the given list of users instead of reading it from the cluster.
func (c *Client) deleteUser(ctx context.Context, user string, users []User) (sharedWith []string, err error) {
	exists := false
	for _, u := range users {
		if u.Name == user {
			exists = true
		} else if slices.Contains(u.Roles, OwnRole(user)) {
			sharedWith = append(sharedWith, u.Name)
		}
	}

	if exists && len(sharedWith) == 0 { // the role goes first, so that an interrupted call can be repeated
		if err := c.deleteRole(ctx, OwnRole(user)); err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
	}
	return sharedWith, c.write(ctx, "delete user "+user, func(ctx context.Context) (any, error) { return c.etcd.UserDelete(ctx, user) })
}

// EnableAuth turns authentication on. The user root must exist, and is given the role root.
func (c *Client) EnableAuth(ctx context.Context) error {
	_, err := c.User(ctx, Root)
	if errors.Is(err, ErrNotFound) {
		return errors.New("there is no user root, which authentication requires; create it first: fencelock auth user add root")
	}
	if err != nil {
		return err
	}

	if err := c.ensureRole(ctx, Root); err != nil {
		return err
	}
	if err := c.grantRole(ctx, Root, Root); err != nil {
		return err
	}
	return c.write(ctx, "turn authentication on", func(ctx context.Context) (any, error) { return c.etcd.AuthEnable(ctx) })
}

// DisableAuth turns authentication off, which gives every admitted client full access.
func (c *Client) DisableAuth(ctx context.Context) error {
	return c.write(ctx, "turn authentication off", func(ctx context.Context) (any, error) { return c.etcd.AuthDisable(ctx) })
}

// AuthEnabled reports whether authentication is on.
func (c *Client) AuthEnabled(ctx context.Context) (bool, error) {
	resp, err := read(ctx, c, "ask whether authentication is on", c.etcd.AuthStatus)
	if err != nil {
		return false, err
	}
	return resp.Enabled, nil
}
