package admin

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Permission grants access to a range of keys. If To is empty, it covers only the key From.
type Permission struct {
	keys.Range
	Type Access
}

// Access is what a permission allows.
type Access string

// The kinds of access.
const (
	ReadWrite Access = "readwrite" // take and break locks, and write records
	ReadOnly  Access = "read"      // inspect only
	WriteOnly Access = "write"     // only other tools grant it
)

// rightsOf splits permissions into prefixes that have everything [Client.Grant] would give, and the remaining permissions.
func rightsOf(permissions []Permission, space keys.Space) Rights {
	prefixes := map[Access][]string{}
	covered := map[Permission]bool{}
	for _, p := range permissions {
		prefix, ok := space.PrefixOf(p.Range)
		if !ok || checkPrefix(prefix) != nil || covered[p] || p.Type == WriteOnly {
			continue
		}
		ranges := space.Ranges(prefix)
		lacks := func(part keys.Range) bool { return !slices.Contains(permissions, Permission{part, p.Type}) }
		if slices.ContainsFunc(ranges, lacks) {
			continue
		}

		prefixes[p.Type] = append(prefixes[p.Type], prefix)
		for _, part := range ranges {
			covered[Permission{part, p.Type}] = true
		}
	}

	slices.Sort(prefixes[ReadWrite])
	slices.Sort(prefixes[ReadOnly])
	others := slices.DeleteFunc(slices.Clone(permissions), func(p Permission) bool { return covered[p] })
	return Rights{ReadWrite: prefixes[ReadWrite], ReadOnly: prefixes[ReadOnly], Others: others}
}

// permissions returns a role's permissions, or an error that matches [ErrNotFound].
func (c *Client) permissions(ctx context.Context, role string) ([]Permission, error) {
	resp, err := read(ctx, c, "read role "+role, func(ctx context.Context) (*clientv3.AuthRoleGetResponse, error) {
		return c.etcd.RoleGet(ctx, role)
	})
	if err != nil {
		return nil, err
	}

	var permissions []Permission
	for _, p := range resp.Perm {
		r := keys.Range{From: string(p.Key), To: string(p.RangeEnd)}
		permissions = append(permissions, Permission{r, Access(strings.ToLower(p.PermType.String()))})
	}
	return permissions, nil
}

func (c *Client) ensureRole(ctx context.Context, name string) error {
	err := c.write(ctx, "add role "+name, func(ctx context.Context) (any, error) { return c.etcd.RoleAdd(ctx, name) })
	if !errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
		return err
	}
	return nil
}

// deleteRole deletes a role, which also removes it from all users.
func (c *Client) deleteRole(ctx context.Context, name string) error {
	return c.write(ctx, "delete role "+name, func(ctx context.Context) (any, error) { return c.etcd.RoleDelete(ctx, name) })
}

// grantPrefix gives a role access to the queues, fences, records and semaphores under a prefix, in place of the
// access that it had. The prefix must end with a slash: "orders/" does not include the lock "orders".
// The empty prefix includes all locks.
func (c *Client) grantPrefix(ctx context.Context, role string, space keys.Space, prefix string, access Access) error {
	ranges := space.Ranges(prefix)
	for _, r := range ranges {
		if err := c.grantRange(ctx, role, r, access); err != nil {
			return err
		}
	}

	if access == ReadOnly {
		return c.dropWrites(ctx, role, ranges)
	}
	return nil
}

func (c *Client) grantRange(ctx context.Context, role string, r keys.Range, access Access) error {
	permission, err := clientv3.StrToPermissionType(string(access))
	if err != nil {
		return err
	}

	op := fmt.Sprintf("grant keys from %s to role %s", r.From, role)
	return c.write(ctx, op, func(ctx context.Context) (any, error) {
		return c.etcd.RoleGrantPermission(ctx, role, r.From, r.To, permission)
	})
}

// revokePrefix undoes grantPrefix. If the role has none of its permissions, the error matches [ErrNotFound].
func (c *Client) revokePrefix(ctx context.Context, role string, space keys.Space, prefix string) error {
	current, err := c.permissions(ctx, role)
	if err != nil {
		return err
	}

	ranges := space.Ranges(prefix)
	granted := slices.DeleteFunc(current, func(p Permission) bool { return !slices.Contains(ranges, p.Range) })
	if len(granted) == 0 {
		return fmt.Errorf(`%w: this prefix was not granted; "fencelock auth list" shows those that were`, ErrNotFound)
	}

	for _, p := range granted {
		if err := c.revokeRange(ctx, role, p.Range); err != nil {
			return err
		}
	}
	return nil
}

func (c *Client) revokeRange(ctx context.Context, role string, r keys.Range) error {
	err := c.write(ctx, fmt.Sprintf("take keys from %s from role %s", r.From, role), func(ctx context.Context) (any, error) {
		return c.etcd.RoleRevokePermission(ctx, role, r.From, r.To)
	})
	if errors.Is(err, rpctypes.ErrPermissionNotGranted) { // etcd may list a permission twice
		return nil
	}
	return err
}

// checkNewPrefix is checkPrefix for a grant. It also refuses what looks like a list, as YAML reads [a/ b/] as one item.
// Such a prefix can still be revoked.
func checkNewPrefix(prefix string) error {
	if afterSlash.MatchString(prefix) {
		return fmt.Errorf("%w: prefix %q looks like several: write a list in a file as [a/, b/], or grant one prefix at a time",
			fencing.ErrInvalidName, prefix)
	}
	return checkPrefix(prefix)
}

// afterSlash matches a separator of lists at the beginning of a segment.
var afterSlash = regexp.MustCompile(`/[\s\pZ,;]`)

func checkPrefix(prefix string) error {
	if err := fencing.CheckPrefix(prefix); err != nil {
		return err
	}
	if prefix != "" && !strings.HasSuffix(prefix, "/") {
		return fmt.Errorf("%w: prefix %q: want one that ends with a slash, such as orders/; without one, orders2 would match as well",
			fencing.ErrInvalidName, prefix)
	}
	return nil
}
