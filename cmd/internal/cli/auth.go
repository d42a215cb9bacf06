package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/members"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// rootName is the name of the user, and of the role, that has all rights in etcd.
const rootName = "root"

func newAuthCommand(a *app) *cobra.Command {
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
		Args: noSuchCommand,
		RunE: commandMissing,
	}
	cmd.AddCommand(newAuthEnableCommand(a), newAuthDisableCommand(a), newAuthStatusCommand(a), newAuthGrantCommand(a),
		newAuthUserCommand(a), newAuthRoleCommand(a))
	return cmd
}

// admin makes requests about users and roles. Each has a timeout of DialTimeout.
type admin struct {
	*app
	etcd   *clientv3.Client
	config config.Config
}

// asAdmin converts f to an action.
func (a *app) asAdmin(f func(ctx context.Context, admin admin, args []string) error) action {
	return interruptible(func(cmd *cobra.Command, args []string) error {
		return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
			err := f(cmd.Context(), admin{a, c.Etcd(), cfg}, args)
			if err != nil {
				return misuse(cmd, err)
			}
			return nil
		})
	})
}

// change sends a request that makes a change.
func (a admin) change(ctx context.Context, doing string, send func(context.Context) error) error {
	ctx, cancel := outcome.WithTimeout(ctx, a.config.Client.DialTimeout)
	defer cancel()
	if err := send(ctx); err != nil {
		return explainAuth(err, outcome.WriteError(ctx, doing, err, a.etcd.Endpoints()))
	}
	return nil
}

// with binds a method of etcd to its argument, for change and look. with2 does the same
// for two arguments.
func with[R any](method func(context.Context, string) (R, error), name string) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := method(ctx, name)
		return err
	}
}

func with2[R any](method func(_ context.Context, a, b string) (R, error), a, b string) func(context.Context) error {
	return with(func(ctx context.Context, a string) (R, error) { return method(ctx, a, b) }, a)
}

// ensure is like change, but succeeds if the object exists already.
func (a admin) ensure(ctx context.Context, doing string, there error, send func(context.Context) error) error {
	err := a.change(ctx, doing, send)
	if errors.Is(err, there) {
		return nil
	}
	return err
}

// look sends a request that makes no change.
func (a admin) look(ctx context.Context, doing string, send func(context.Context) error) error {
	ctx, cancel := outcome.WithTimeout(ctx, a.config.Client.DialTimeout)
	defer cancel()
	if err := send(ctx); err != nil {
		return explainAuth(err, outcome.ReadError(ctx, doing, err, a.etcd.Endpoints()))
	}
	return nil
}

// explainAuth adds advice to err, depending on its cause. If something does not exist,
// the result wraps errNotFound.
func explainAuth(cause, err error) error {
	switch {
	case errors.Is(cause, rpctypes.ErrPermissionDenied):
		return fmt.Errorf("only a user with the role root may do this: log in with --user root, or with root's certificate (%w)", cause)
	case errors.Is(cause, rpctypes.ErrUserEmpty):
		return fmt.Errorf("%w; authentication is on: log in with --user root, or with root's certificate", err)
	case isAny(cause, rpctypes.ErrUserNotFound, rpctypes.ErrRoleNotFound, rpctypes.ErrPermissionNotGranted, rpctypes.ErrRoleNotGranted):
		return fmt.Errorf("%w: %w", errNotFound, err)
	case errors.Is(cause, rpctypes.ErrInvalidAuthMgmt):
		return fmt.Errorf("%w; root keeps its user and role while authentication is on: turn it off first", err)
	}
	return err
}

// newAuthListCommand returns a command that lists users or roles.
func newAuthListCommand[T printable](a *app, short string, list func(admin, context.Context) (T, error)) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: short,
		Args:  arguments(0, 0, "no arguments"),
		RunE: a.asAdmin(func(ctx context.Context, admin admin, _ []string) error {
			found, err := list(admin, ctx)
			if err != nil {
				return err
			}
			return admin.print(admin.config.Output, found)
		}),
	}
}

func newAuthRoleCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{Use: "role", Short: "Add, change and list roles", Args: noSuchCommand, RunE: commandMissing}
	cmd.AddCommand(
		userCommand(a, "add ROLE", "Add a role", 1, func(ctx context.Context, a admin, args []string) error {
			if err := checkAuthName("role", args[0]); err != nil {
				return err
			}
			return a.change(ctx, "add role "+args[0], with(a.etcd.RoleAdd, args[0]))
		}),
		userCommand(a, "delete ROLE", "Delete a role, and take it from all users", 1, func(ctx context.Context, a admin, args []string) error {
			return a.change(ctx, "delete role "+args[0], with(a.etcd.RoleDelete, args[0]))
		}),
		newRoleRightsCommand(a, "grant ROLE --prefix PREFIX/", "Let a role work with the locks under a prefix", admin.permit),
		newRoleRightsCommand(a, "revoke ROLE --prefix PREFIX/", "Undo \"grant\"", admin.forbid),
		newAuthListCommand(a, "List roles and their rights", admin.roles))
	return cmd
}

func newRoleRightsCommand(a *app, use, short string, run func(admin, context.Context, string, prefixRights) error) *cobra.Command {
	var prefix string
	cmd := &cobra.Command{
		Use:   use,
		Short: short,
		Args:  arguments(1, 1, "ROLE"),
		RunE: a.asAdmin(func(ctx context.Context, admin admin, args []string) error {
			rights, err := admin.rights(prefix)
			if err != nil {
				return err
			}
			return run(admin, ctx, args[0], rights)
		}),
	}
	addPrefixFlag(cmd, &prefix)
	return cmd
}

// addRole creates a role unless it exists.
func (a admin) addRole(ctx context.Context, role string) error {
	return a.ensure(ctx, "add role "+role, rpctypes.ErrRoleAlreadyExist, with(a.etcd.RoleAdd, role))
}

// prefixRights are the permissions for the locks under a prefix.
type prefixRights struct {
	ranges []keys.Range

	// wide are the permissions that release 0.1 granted instead. Those for "a/" also cover
	// the keys of the lock "a".
	wide []keys.Range
}

// permit gives a role the rights for a prefix. It takes wide ones away only afterwards, so
// that running clients are never without rights.
func (a admin) permit(ctx context.Context, role string, rights prefixRights) error {
	for _, r := range rights.ranges {
		err := a.change(ctx, fmt.Sprintf("grant keys from %s to role %s", r.From, role), func(ctx context.Context) error {
			_, err := a.etcd.RoleGrantPermission(ctx, role, r.From, r.To, clientv3.PermissionType(clientv3.PermReadWrite))
			return err
		})
		if err != nil {
			return err
		}
	}
	_, err := a.revoke(ctx, role, rights.wide)
	return err
}

func (a admin) forbid(ctx context.Context, role string, rights prefixRights) error {
	n, err := a.revoke(ctx, role, slices.Concat(rights.ranges, rights.wide))
	if err == nil && n == 0 {
		return fmt.Errorf("%w: role %s has no rights for this prefix", errNotFound, role)
	}
	return err
}

// revoke takes those of the ranges from a role that it has, and returns their number.
func (a admin) revoke(ctx context.Context, role string, ranges []keys.Range) (n int, err error) {
	var found *clientv3.AuthRoleGetResponse
	err = a.look(ctx, "read role "+role, func(ctx context.Context) (err error) {
		found, err = a.etcd.RoleGet(ctx, role)
		return err
	})
	if err != nil {
		return 0, err
	}
	for _, right := range rightsOf(found) {
		if slices.Contains(ranges, right.keyRange()) {
			err := a.change(ctx, fmt.Sprintf("take %s from role %s", right.keys(), role), func(ctx context.Context) error {
				_, err := a.etcd.RoleRevokePermission(ctx, role, right.Key, right.RangeEnd)
				return err
			})
			if err != nil && !errors.Is(err, rpctypes.ErrPermissionNotGranted) { // etcd may list a right twice
				return n, err
			}
			n++
		}
	}
	return n, nil
}

// authRight is one right of a role.
type authRight struct {
	Type     string `json:"type"` // "read", "write" or "readwrite"
	Key      string `json:"key"`
	RangeEnd string `json:"range_end"` // empty: only Key
	Prefix   bool   `json:"prefix"`    // the range is all keys that begin with Key
}

type authRole struct {
	Name   string      `json:"name"`
	Rights []authRight `json:"rights"`

	space keys.Space // for the table
}

type authRoles []authRole

func (a admin) roles(ctx context.Context) (authRoles, error) {
	space, err := keys.NewSpace(a.config.Client.Namespace)
	if err != nil {
		return nil, err
	}
	list := authRoles{}
	err = a.look(ctx, "list roles", func(ctx context.Context) error {
		names, err := a.etcd.RoleList(ctx)
		if err != nil {
			return err
		}
		for _, name := range names.Roles {
			role, err := a.etcd.RoleGet(ctx, name)
			if isAny(err, rpctypes.ErrRoleNotFound) {
				continue // deleted in the meantime
			}
			if err != nil {
				return err
			}
			list = append(list, authRole{name, rightsOf(role), space})
		}
		return nil
	})
	return list, err
}

func rightsOf(role *clientv3.AuthRoleGetResponse) []authRight {
	rights := []authRight{}
	for _, p := range role.Perm {
		key, end := string(p.Key), string(p.RangeEnd)
		rights = append(rights, authRight{strings.ToLower(p.PermType.String()), key, end, end != "" && end == clientv3.GetPrefixRangeEnd(key)})
	}
	return rights
}

func (list authRoles) table(w io.Writer) {
	row(w, "ROLE", "RIGHT", "KEYS")
	for _, r := range list {
		if r.Name == rootName {
			row(w, rootName, "everything", "all")
			continue
		}
		prefixes, others := r.prefixes()
		for _, prefix := range prefixes {
			row(w, visible(r.Name), "readwrite", "locks under "+visible(prefix))
		}
		for _, right := range others {
			row(w, visible(r.Name), right.Type, right.keys())
		}
		if len(r.Rights) == 0 {
			row(w, visible(r.Name), "nothing", "-")
		}
	}
}

// prefixes returns the prefixes for which the role has what "auth grant" gives, and its other rights.
func (r authRole) prefixes() (prefixes []string, others []authRight) {
	writable, covered := map[keys.Range]bool{}, map[keys.Range]bool{}
	for _, right := range r.Rights {
		if right.Type == "readwrite" {
			writable[right.keyRange()] = true
		}
	}
	for _, right := range r.Rights {
		prefix, ok := r.space.PrefixOf(right.keyRange())
		if !ok || !strings.HasSuffix(prefix, "/") || covered[right.keyRange()] {
			continue
		}
		ranges := r.space.Ranges(prefix)
		if !slices.ContainsFunc(ranges, func(part keys.Range) bool { return !writable[part] }) {
			prefixes = append(prefixes, prefix)
			for _, part := range ranges {
				covered[part] = true
			}
		}
	}
	return prefixes, slices.DeleteFunc(slices.Clone(r.Rights), func(right authRight) bool { return covered[right.keyRange()] })
}

func (r authRight) keyRange() keys.Range { return keys.Range{From: r.Key, To: r.RangeEnd} }

func (r authRight) keys() string {
	switch {
	case r.Prefix:
		return visible(r.Key) + "*"
	case r.RangeEnd != "":
		return visible(r.Key) + " to " + visible(r.RangeEnd)
	}
	return visible(r.Key)
}

func newAuthGrantCommand(a *app) *cobra.Command {
	var prefix string
	var secret password
	cmd := &cobra.Command{
		Use:   "grant USER --prefix PREFIX/",
		Short: "Let a user work with the locks under a prefix",
		Long: `Let a user work with the locks under a prefix: read and write their queues, fences,
records and semaphores in the namespace, and nothing else. The user is created if it
does not exist, and so is its role, USER.locks. The prefix orders/ does not include the
lock orders. The command prints all prefixes that the user has afterwards.

` + passwordHelp,
		Example: `  fencelock auth grant billing --prefix orders/                  # asks for its password
  fencelock auth grant billing --prefix orders/ --no-password    # its certificate's common name is billing`,
		Args: arguments(1, 1, "USER"),
		RunE: a.asAdmin(func(ctx context.Context, admin admin, args []string) error {
			return admin.grant(ctx, args[0], prefix, secret)
		}),
	}
	addPrefixFlag(cmd, &prefix)
	secret.addFlag(cmd)
	return cmd
}

func addPrefixFlag(cmd *cobra.Command, prefix *string) {
	cmd.Flags().StringVar(prefix, "prefix", "", "prefix of the locks' names, ending with a slash: orders/")
}

// grant gives a user the rights for a prefix. It can be repeated: whatever exists already
// is kept.
func (a admin) grant(ctx context.Context, user, prefix string, secret password) error {
	rights, err := a.rights(prefix)
	if err != nil {
		return err
	}
	if err := checkAuthName("user", user); err != nil {
		return err
	}
	if user == rootName {
		return &usageError{err: errors.New("root already has full access")}
	}
	if err := a.ensureUser(ctx, user, secret); err != nil {
		return err
	}
	role := ownRole(user)
	if err := a.addRole(ctx, role); err != nil {
		return err
	}
	if err := a.permit(ctx, role, rights); err != nil {
		return err
	}
	if err := a.giveRole(ctx, user, role); err != nil {
		return err
	}
	return a.reportRights(ctx, user)
}

// reportRights prints all prefixes that a user has through its roles.
func (a admin) reportRights(ctx context.Context, user string) error {
	var found *clientv3.AuthUserGetResponse
	err := a.look(ctx, "read the roles of user "+user, func(ctx context.Context) (err error) {
		found, err = a.etcd.UserGet(ctx, user)
		return err
	})
	if err != nil {
		return err
	}
	roles, err := a.roles(ctx)
	if err != nil {
		return err
	}
	var all []string
	more := ""
	for _, role := range roles {
		if !slices.Contains(found.Roles, role.Name) {
			continue
		}
		prefixes, others := role.prefixes()
		for _, prefix := range prefixes {
			all = append(all, visible(prefix))
		}
		if len(others) > 0 || role.Name == rootName {
			more = `; it has other rights, too: see "fencelock auth role list"`
		}
	}
	slices.Sort(all)
	return a.say("user %s may use the locks, records and semaphores under %s%s\n", user, strings.Join(slices.Compact(all), ", "), more)
}

// rights returns the permissions for the locks under prefix.
func (a admin) rights(prefix string) (prefixRights, error) {
	space, err := keys.NewSpace(a.config.Client.Namespace)
	if err != nil {
		return prefixRights{}, err
	}
	if err := keys.CheckPrefix(prefix); err != nil {
		return prefixRights{}, err
	}
	if !strings.HasSuffix(prefix, "/") {
		err := fmt.Errorf("prefix %q: want one that ends with a slash, such as orders/; without one, orders2 would match as well", prefix)
		return prefixRights{}, &usageError{err: err}
	}
	rights := prefixRights{ranges: space.Ranges(prefix)}
	for _, all := range space.Prefixes(prefix) {
		rights.wide = append(rights.wide, keys.PrefixRange(all))
	}
	return rights, nil
}

// ensureUser creates a user unless it exists. Only then does it need a password.
func (a admin) ensureUser(ctx context.Context, user string, secret password) error {
	err := a.look(ctx, "look for the user "+user, with(a.etcd.UserGet, user))
	if !errors.Is(err, rpctypes.ErrUserNotFound) {
		return err
	}
	err = a.addUser(ctx, user, secret)
	if errors.Is(err, rpctypes.ErrUserAlreadyExist) {
		return nil // created in the meantime
	}
	return err
}

func newAuthEnableCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "enable",
		Short: "Turn authentication on",
		Long: `Turn authentication on. The user root must exist, and is given the role root. From then
on every request needs a user, by password or certificate.`,
		Args: arguments(0, 0, "no arguments"),
		RunE: a.asAdmin(func(ctx context.Context, admin admin, _ []string) error { return admin.enable(ctx) }),
	}
}

func (a admin) enable(ctx context.Context) error {
	err := a.look(ctx, "look for the user root", with(a.etcd.UserGet, rootName))
	if errors.Is(err, rpctypes.ErrUserNotFound) {
		return errors.New(`there is no user root, and only root can turn authentication off again; create it first: fencelock auth user add root`)
	}
	if err != nil {
		return err
	}
	if err := a.addRole(ctx, rootName); err != nil {
		return err
	}
	if err := a.giveRole(ctx, rootName, rootName); err != nil {
		return err
	}
	plain, err := a.plainPeers(ctx) // now: afterwards, this connection may have no user
	if err != nil {
		return err
	}
	err = a.change(ctx, "turn authentication on", func(ctx context.Context) error {
		_, err := a.etcd.AuthEnable(ctx)
		return err
	})
	if err != nil {
		return err
	}
	if len(plain) > 0 {
		a.note("warning: the peer port has no TLS at " + strings.Join(plain, ", ") + ": anyone who can reach it can become root; " +
			`let only members reach it, or use the peer certificates of "fencelock cert create"`)
	}
	return a.say("authentication is on\n")
}

// plainPeers returns the members' peer URLs that have no TLS and are not on loopback.
func (a admin) plainPeers(ctx context.Context) ([]string, error) {
	var list members.List
	err := a.look(ctx, "list the members", func(ctx context.Context) (err error) {
		list, err = members.Read(ctx, a.etcd)
		return err
	})
	if err != nil {
		return nil, err
	}
	var plain []string
	for _, m := range list.Members {
		for _, peer := range m.Peers {
			u, err := url.Parse(peer)
			if err == nil && u.Scheme == "http" && u.Hostname() != "localhost" && !net.ParseIP(u.Hostname()).IsLoopback() {
				plain = append(plain, peer)
			}
		}
	}
	return plain, nil
}

func newAuthDisableCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "disable",
		Short: "Turn authentication off, which gives everyone full access",
		Args:  arguments(0, 0, "no arguments"),
		RunE: a.asAdmin(func(ctx context.Context, admin admin, _ []string) error {
			err := admin.change(ctx, "turn authentication off", func(ctx context.Context) error {
				_, err := admin.etcd.AuthDisable(ctx)
				return err
			})
			if err != nil {
				return err
			}
			return admin.say("authentication is off: anyone who can reach a member has full access\n")
		}),
	}
}

// authState is the result of "auth status".
type authState struct {
	Enabled  bool   `json:"enabled"`
	Revision uint64 `json:"revision,string"` // rises with each change of users and roles
}

func newAuthStatusCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show whether authentication is on",
		Args:  arguments(0, 0, "no arguments"),
		RunE: a.asAdmin(func(ctx context.Context, admin admin, _ []string) error {
			var state authState
			err := admin.look(ctx, "ask whether authentication is on", func(ctx context.Context) error {
				resp, err := admin.etcd.AuthStatus(ctx)
				if err == nil {
					state = authState{resp.Enabled, resp.AuthRevision}
				}
				return err
			})
			if err != nil {
				return err
			}
			return admin.print(admin.config.Output, state)
		}),
	}
}

func (s authState) table(w io.Writer) {
	row(w, "ENABLED", "REVISION")
	row(w, strconv.FormatBool(s.Enabled), strconv.FormatUint(s.Revision, 10))
}

// say prints what was done, but only in table format. Programs use the exit code.
func (a admin) say(format string, args ...any) error {
	if a.config.Output != "table" {
		return nil
	}
	if _, err := fmt.Fprintf(a.Stdout, format, args...); err != nil {
		return fmt.Errorf("write the result: %w", err)
	}
	return nil
}
