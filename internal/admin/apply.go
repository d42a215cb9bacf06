package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// appliedRole has no permissions. It marks the users that [Client.Apply] manages.
const appliedRole = "applied"

// Grants is what [Client.Apply] gives one user.
type Grants struct {
	Admin    bool
	Prefixes map[string]Access
}

// readOnly returns the read-only prefixes, sorted.
func (g Grants) readOnly() []string {
	prefixes := slices.Sorted(maps.Keys(g.Prefixes))
	return slices.DeleteFunc(prefixes, func(prefix string) bool { return g.Prefixes[prefix] != ReadOnly })
}

// Apply gives each user in wanted exactly its grants, and deletes the users that an earlier call listed but this call does
// not. It adds missing users without a password, and leaves all other users alone. It calls changed for each user
// that it changes, with "added", "updated" or "deleted". It returns what overrides the read-only prefixes afterwards.
//
// Apply writes only the differences. It adds to the rights of all users before it takes any away, so the right to write
// a key is never missing if it stays, even if it moves to another prefix, or out of a role that two users share.
// An interrupted call can be repeated. A caller that removes or demotes itself can change nothing afterwards, so
// administrators lose their role last, and the user self is the very last of them. Leave self empty if it is not known.
//
// Apply returns [ErrConfiguredAdmin] only after it has dealt with all other users, so that this error does not leave any of
// them with their old rights.
func (c *Client) Apply(ctx context.Context, space keys.Space, wanted map[string]Grants, self string,
	changed func(user, how string)) ([]Override, error) {
	names := slices.Sorted(maps.Keys(wanted))
	for _, name := range names {
		if err := checkGrants(name, wanted[name]); err != nil {
			return nil, err
		}
	}

	users, err := c.Users(ctx)
	if err != nil {
		return nil, err
	}

	existing := map[string]User{}
	var untouched []User // the users that Apply does not manage; only they can still have a deleted user's role afterwards
	for _, user := range users {
		existing[user.Name] = user
		if _, stays := wanted[user.Name]; stays {
			continue
		}
		if slices.Contains(user.Roles, appliedRole) {
			names = append(names, user.Name)
		} else {
			untouched = append(untouched, user)
		}
	}

	// Administrators who lose their role come last, and the caller is the last of those.
	rank := func(name string) int {
		switch {
		case wanted[name].Admin || !slices.Contains(existing[name].Roles, Root):
			return 0
		case name != self:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(names, func(a, b string) int { return rank(a) - rank(b) })

	plans := map[string]*plan{}
	for _, name := range names {
		if grants, stays := wanted[name]; stays {
			if plans[name], err = c.addRights(ctx, space, name, grants, existing, changed); err != nil {
				return nil, err
			}
		}
	}

	var overrides []Override
	var refusals error
	for _, name := range names {
		if p, stays := plans[name]; stays {
			err = p.run(p.removals)
		} else if _, err = c.deleteUser(ctx, name, append(untouched, existing[name])); err == nil {
			changed(name, "deleted")
		}

		if errors.Is(err, ErrConfiguredAdmin) {
			refusals = errors.Join(refusals, err)
		} else if err != nil {
			return overrides, err
		}

		// This cannot wait until the end, because a caller that has demoted itself can read only its own roles.
		for _, prefix := range wanted[name].readOnly() {
			found, err := c.Overrides(ctx, name, space, prefix)
			if err != nil {
				return overrides, err
			}
			overrides = append(overrides, found...)
		}
	}
	return overrides, refusals
}

// plan holds the writes that leave one user with exactly the wanted grants.
type plan struct {
	additions, removals []func() error

	onChange func() // if set, it is called once, after the first write
}

func (p *plan) run(steps []func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
		if p.onChange != nil {
			p.onChange()
			p.onChange = nil
		}
	}
	return nil
}

// addRights makes a user's plan, and runs its additions. It adds the user if it is not among the existing ones.
func (c *Client) addRights(ctx context.Context, space keys.Space, name string, grants Grants, existing map[string]User,
	changed func(user, how string)) (*plan, error) {
	user, exists := existing[name]
	if !exists {
		if err := c.AddUser(ctx, name, ""); err != nil {
			return nil, err
		}
		user.Name = name
		changed(name, "added")
	}

	p, err := c.planGrants(ctx, space, user, grants)
	if err != nil {
		return nil, err
	}
	if exists {
		p.onChange = func() { changed(name, "updated") }
	}
	return p, p.run(p.additions)
}

func checkGrants(user string, grants Grants) error {
	if user == Root {
		return fmt.Errorf("%w: root already has full access", fencing.ErrInvalidName)
	}
	for prefix := range grants.Prefixes {
		if prefix == "" { // an empty prefix would match all locks, and may come from an unset variable
			return fmt.Errorf("user %s: %w: a prefix is empty", user, fencing.ErrInvalidName)
		}
		if err := checkPrefix(prefix); err != nil {
			return fmt.Errorf("user %s: %w", user, err)
		}
	}
	return CheckName(user)
}

// planGrants compares the rights of an existing user with the wanted grants.
func (c *Client) planGrants(ctx context.Context, space keys.Space, user User, wanted Grants) (*plan, error) {
	own := OwnRole(user.Name)
	current, err := c.permissions(ctx, own)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return nil, err
	}

	var additions, removals []func() error
	roles := []string{appliedRole, own}
	if wanted.Admin {
		roles = append(roles, Root)
	}
	for _, role := range roles {
		if !slices.Contains(user.Roles, role) {
			additions = append(additions,
				func() error { return c.ensureRole(ctx, role) },
				func() error { return c.grantRole(ctx, user.Name, role) })
		}
	}

	var kept []keys.Range
	for prefix, access := range wanted.Prefixes {
		ranges := space.Ranges(prefix)
		kept = append(kept, ranges...)

		grant := func() error { return c.grantPrefix(ctx, own, space, prefix, access) }
		missing := func(r keys.Range) bool { return !slices.Contains(current, Permission{r, access}) }
		switch {
		case access == ReadOnly && len(writable(current, ranges)) > 0:
			removals = append(removals, grant)
		case slices.ContainsFunc(ranges, missing):
			additions = append(additions, grant)
		}
	}

	for _, p := range current {
		if !slices.Contains(kept, p.Range) {
			removals = append(removals, func() error { return c.revokeRange(ctx, own, p.Range) })
		}
	}
	for _, role := range user.Roles {
		if role != Root && !slices.Contains(roles, role) {
			removals = append(removals, func() error { return c.revokeRole(ctx, user.Name, role) })
		}
	}
	if !wanted.Admin && slices.Contains(user.Roles, Root) { // last, because the user may be the caller
		removals = append(removals, func() error { return c.RevokeAdmin(ctx, user.Name) })
	}
	return &plan{additions: additions, removals: removals}, nil
}
