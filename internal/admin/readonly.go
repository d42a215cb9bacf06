package admin

// A user can still write under a prefix after a read-only grant, for two reasons.
//
// First, a grant may not replace the role's permission for the same range. etcd looks only at the first permission
// that begins at the same key. If another tool has added one with a different end, etcd stores a duplicate, which
// outlasts its cause. Only a revocation removes duplicates, and it removes every permission for the range. That would
// cost a writer its locks, so we do it only to a range that must become read-only and has remained writable.
// See etcd#21845.
//
// Second, permissions add up, over all ranges and roles. Those were granted on purpose, so we leave them in place,
// and report them as overrides. They can defeat a revocation in the same way.

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// dropWrites completes a read-only grant: it reads the role back, and replaces the ranges that are still writable.
func (c *Client) dropWrites(ctx context.Context, role string, ranges []keys.Range) error {
	current, err := c.permissions(ctx, role)
	if err != nil {
		return err
	}

	for _, r := range writable(current, ranges) {
		if err := c.revokeRange(ctx, role, r); err != nil {
			return err
		}
		if err := c.grantRange(ctx, role, r, ReadOnly); err != nil {
			return err
		}
	}
	return nil
}

// writable returns each of the ranges for which there is a write permission with exactly its bounds.
func writable(permissions []Permission, ranges []keys.Range) []keys.Range {
	return slices.DeleteFunc(slices.Clone(ranges), func(r keys.Range) bool {
		return !slices.ContainsFunc(permissions, func(p Permission) bool { return p.Range == r && p.Type != ReadOnly })
	})
}

// Override is a role that gives a user more access than it should have to some or all of the keys under a prefix.
type Override struct {
	User, Prefix, Role string

	// The role's grants that allow it. Both are empty if the role is [Root].
	Prefixes []string
	Others   []Permission
}

// Overrides returns the roles that let a user write under a prefix.
func (c *Client) Overrides(ctx context.Context, name string, space keys.Space, prefix string) ([]Override, error) {
	return c.overrides(ctx, name, space, prefix, false)
}

// RemainingAccess returns the roles that let a user read or write under a prefix.
func (c *Client) RemainingAccess(ctx context.Context, name string, space keys.Space, prefix string) ([]Override, error) {
	return c.overrides(ctx, name, space, prefix, true)
}

func (c *Client) overrides(ctx context.Context, name string, space keys.Space, prefix string, countReads bool) ([]Override, error) {
	user, err := c.User(ctx, name)
	if err != nil {
		return nil, err
	}

	roles := map[string][]Permission{}
	for _, role := range user.Roles {
		if role == Root {
			continue
		}
		if roles[role], err = c.permissions(ctx, role); err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
	}
	return overridesOf(user, roles, space, prefix, countReads), nil
}

// overridesOf returns those of a user's roles that let it write under a prefix, or also read if countReads is set.
func overridesOf(user User, roles map[string][]Permission, space keys.Space, prefix string, countReads bool) []Override {
	var overrides []Override
	for _, role := range user.Roles {
		override := Override{User: user.Name, Prefix: prefix, Role: role}
		if role == Root {
			overrides = append(overrides, override)
			continue
		}

		rights := rightsOf(roles[role], space)
		granted := rights.ReadWrite
		if countReads {
			granted = slices.Concat(granted, rights.ReadOnly)
		}
		override.Prefixes = slices.DeleteFunc(granted, func(other string) bool {
			return !strings.HasPrefix(prefix, other) && !strings.HasPrefix(other, prefix)
		})
		override.Others = slices.DeleteFunc(rights.Others, func(p Permission) bool {
			return (p.Type == ReadOnly && !countReads) || !slices.ContainsFunc(space.Ranges(prefix), p.overlaps)
		})
		if len(override.Prefixes)+len(override.Others) > 0 {
			overrides = append(overrides, override)
		}
	}
	return overrides
}

// overlaps reports whether the permission covers any key in r.
func (p Permission) overlaps(r keys.Range) bool {
	switch p.To {
	case "":
		return r.From <= p.From && p.From < r.To
	case "\x00": // etcd's notation for a range without an end
		return p.From < r.To
	}
	return r.From < p.To && p.From < r.To
}
