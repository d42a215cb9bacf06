package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/keys"
)

// Role is a named set of permissions.
type Role struct {
	Name        string
	Permissions []Permission
}

// Permission is the right to a range of keys. If To is empty, it is for the key From only.
type Permission struct {
	keys.Range
	Type Access
}

// Access is what a permission allows.
type Access string

// The kinds of access.
const (
	ReadWrite Access = "readwrite" // to take, break and write
	ReadOnly  Access = "read"      // to look, and nothing else
	WriteOnly Access = "write"     // only other tools grant it
)

// Prefixes returns the prefixes for which the role has all that [Client.GrantPrefix] gives, by their
// access, and its other permissions.
func (r Role) Prefixes(space keys.Space) (prefixes map[Access][]string, others []Permission) {
	prefixes = map[Access][]string{}
	covered := map[Permission]bool{}
	for _, p := range r.Permissions {
		prefix, ok := space.PrefixOf(p.Range)
		if !ok || !strings.HasSuffix(prefix, "/") || covered[p] || p.Type == WriteOnly {
			continue
		}
		ranges := space.Ranges(prefix)
		lacks := func(part keys.Range) bool { return !slices.Contains(r.Permissions, Permission{part, p.Type}) }
		if slices.ContainsFunc(ranges, lacks) {
			continue
		}
		prefixes[p.Type] = append(prefixes[p.Type], prefix)
		for _, part := range ranges {
			covered[Permission{part, p.Type}] = true
		}
	}
	return prefixes, slices.DeleteFunc(slices.Clone(r.Permissions), func(p Permission) bool { return covered[p] })
}

// Role returns one role, or an error that matches [ErrNotFound].
func (c *Client) Role(ctx context.Context, name string) (Role, error) {
	resp, err := read(ctx, c, "read role "+name, func(ctx context.Context) (*clientv3.AuthRoleGetResponse, error) {
		return c.etcd.RoleGet(ctx, name)
	})
	if err != nil {
		return Role{}, err
	}
	role := Role{Name: name}
	for _, p := range resp.Perm {
		r := keys.Range{From: string(p.Key), To: string(p.RangeEnd)}
		role.Permissions = append(role.Permissions, Permission{r, Access(strings.ToLower(p.PermType.String()))})
	}
	return role, nil
}

// Roles returns all roles.
func (c *Client) Roles(ctx context.Context) ([]Role, error) {
	resp, err := read(ctx, c, "list roles", c.etcd.RoleList)
	if err != nil {
		return nil, err
	}
	return readEach(ctx, resp.Roles, c.Role)
}

// AddRole adds a role without permissions.
func (c *Client) AddRole(ctx context.Context, name string) error {
	if err := CheckName(name); err != nil {
		return err
	}
	return c.addRole(ctx, name)
}

func (c *Client) addRole(ctx context.Context, name string) error {
	return c.write(ctx, "add role "+name, func(ctx context.Context) (any, error) { return c.etcd.RoleAdd(ctx, name) })
}

func (c *Client) ensureRole(ctx context.Context, name string) error {
	if err := c.addRole(ctx, name); !errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
		return err
	}
	return nil
}

// DeleteRole deletes a role, and takes it from all users.
func (c *Client) DeleteRole(ctx context.Context, name string) error {
	return c.write(ctx, "delete role "+name, func(ctx context.Context) (any, error) { return c.etcd.RoleDelete(ctx, name) })
}

// GrantPrefix gives a role access to the queues, fences, records and semaphores under a prefix, in place of the
// access that it had. The prefix must end with a slash: "orders/" does not include the lock "orders".
func (c *Client) GrantPrefix(ctx context.Context, role string, space keys.Space, prefix string, access Access) error {
	if err := checkPrefix(prefix); err != nil {
		return err
	}
	permission, err := clientv3.StrToPermissionType(string(access))
	if err != nil {
		return err
	}
	for _, r := range space.Ranges(prefix) {
		err := c.write(ctx, fmt.Sprintf("grant keys from %s to role %s", r.From, role), func(ctx context.Context) (any, error) {
			return c.etcd.RoleGrantPermission(ctx, role, r.From, r.To, permission)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// RevokePrefix undoes GrantPrefix. If the role has none of its permissions, the error matches [ErrNotFound].
func (c *Client) RevokePrefix(ctx context.Context, role string, space keys.Space, prefix string) error {
	if err := checkPrefix(prefix); err != nil {
		return err
	}
	current, err := c.Role(ctx, role)
	if err != nil {
		return err
	}
	ranges := space.Ranges(prefix)
	granted := slices.DeleteFunc(current.Permissions, func(p Permission) bool { return !slices.Contains(ranges, p.Range) })
	if len(granted) == 0 {
		return fmt.Errorf("%w: role %s has no rights for this prefix", ErrNotFound, role)
	}
	for _, p := range granted {
		err := c.write(ctx, fmt.Sprintf("take keys from %s from role %s", p.From, role), func(ctx context.Context) (any, error) {
			return c.etcd.RoleRevokePermission(ctx, role, p.From, p.To)
		})
		if err != nil && !errors.Is(err, rpctypes.ErrPermissionNotGranted) { // etcd may list a permission twice
			return err
		}
	}
	return nil
}

func checkPrefix(prefix string) error {
	if err := keys.CheckPrefix(prefix); err != nil {
		return err
	}
	if !strings.HasSuffix(prefix, "/") {
		return fmt.Errorf("%w: prefix %q: want one that ends with a slash, such as orders/; without one, orders2 would match as well",
			fencing.ErrInvalidName, prefix)
	}
	return nil
}
