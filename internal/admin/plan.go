package admin

// etcd has no transactions for users and roles. Each of its requests makes one small change, such as one of the dozen ranges of
// a prefix, and then rebuilds the rights of all users while other writes wait. So a plan holds only the changes that are
// needed, in three phases:
//
//  1. It adds users, marks them as applied, and fills their own roles. The mark comes before the role, so whatever an
//     interrupted plan leaves in a role belongs to a user that the next plan completes or deletes.
//  2. It gives users their roles. Until then, etcd skips the new roles when it rebuilds the rights.
//  3. It takes rights away, and deletes users. So the right to write a key is never missing if it stays, even if it moves
//     to another prefix, or out of a role that two users share. A caller that removes or demotes itself can change
//     nothing afterwards, so administrators lose their role last, and the caller is the very last of them.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// appliedRole has no permissions. It marks the users that [Client.Apply] manages.
const appliedRole = "applied"

// A plan is paced if a rebuild takes a few milliseconds, as it does with pacedUsers users. For most of a plan, a new user
// has no rights, and costs about a quarter as much as the others.
const (
	pacedUsers      = 100
	newUsersPerUser = 4
)

// Grants is what a [Plan] gives one user.
type Grants struct {
	Admin    bool
	Prefixes map[string]Access
}

// permissions returns what the user's own role must contain.
func (g Grants) permissions(space keys.Space) []Permission {
	var permissions []Permission
	for _, prefix := range slices.Sorted(maps.Keys(g.Prefixes)) {
		for _, r := range space.Ranges(prefix) {
			permissions = append(permissions, Permission{r, g.Prefixes[prefix]})
		}
	}
	return permissions
}

// Change is what a [Plan] does to one user.
type Change struct {
	User   string
	Before *Rights // nil if the user is added
	After  *Rights // nil if the user is deleted
}

// Plan is the difference between the users of a cluster and the wanted ones. [Client.Apply] carries it out.
type Plan struct {
	Changes   []Change
	Overrides []Override // what will still let users write under their read-only prefixes
	Paced     bool       // the cluster has so many users that each step holds up other clients

	// Refusals matches [ErrConfiguredAdmin] if the plan leaves out a deletion or a demotion that the members would refuse.
	Refusals error

	steps []step
}

// step is one write, or rarely a few that belong together.
type step struct {
	user string // empty if it concerns all users
	run  func(context.Context) error
}

// Plan works out how to give each user in wanted exactly its grants, and to delete the users that an earlier plan listed but
// this one does not. Missing users get no password, and all other users are left alone. Plan only reads.
//
// self is the name of the caller. Leave it empty if it is not known.
func (c *Client) Plan(ctx context.Context, space keys.Space, wanted map[string]Grants, self string) (Plan, error) {
	names := slices.Sorted(maps.Keys(wanted))
	for _, name := range names {
		if err := checkGrants(name, wanted[name]); err != nil {
			return Plan{}, err
		}
	}

	users, err := c.Users(ctx)
	if err != nil {
		return Plan{}, err
	}
	losesRoot := func(user User) bool {
		grants, stays := wanted[user.Name]
		return slices.Contains(user.Roles, Root) && !grants.Admin && (stays || slices.Contains(user.Roles, appliedRole))
	}
	var configured []string
	if slices.ContainsFunc(users, losesRoot) {
		if configured, err = c.configuredAdmins(ctx); err != nil {
			return Plan{}, err
		}
	}

	wanted = maps.Clone(wanted)
	p := planner{client: c, space: space, users: map[string]User{}}
	for _, user := range users {
		p.users[user.Name] = user
		grants, stays := wanted[user.Name]
		kept := slices.Contains(configured, user.Name)
		switch {
		case stays && kept && losesRoot(user):
			p.refuse("demote user " + user.Name)
			grants.Admin = true
			wanted[user.Name] = grants
		case stays:
		case !slices.Contains(user.Roles, appliedRole):
			p.untouched = append(p.untouched, user)
		case kept:
			p.refuse("delete user " + user.Name)
			p.untouched = append(p.untouched, user)
		default:
			names = append(names, user.Name)
		}
	}

	needed := []string{appliedRole, Root}
	for _, name := range names {
		needed = append(append(needed, OwnRole(name)), p.users[name].Roles...)
	}
	sharers := p.sharers(wanted)
	for _, user := range sharers {
		needed = append(needed, user.Roles...)
	}
	if p.roles, err = c.roles(ctx, needed); err != nil {
		return Plan{}, err
	}

	// Administrators who lose their role come last, and the caller is the last of those.
	rank := func(name string) int {
		switch {
		case wanted[name].Admin || !slices.Contains(p.users[name].Roles, Root):
			return 0
		case name != self:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(names, func(a, b string) int { return rank(a) - rank(b) })

	for _, name := range names {
		if grants, stays := wanted[name]; stays {
			p.grant(name, grants)
		} else {
			p.delete(p.users[name])
		}
	}
	p.noteSharers(sharers, wanted)
	p.plan.steps = slices.Concat(p.additions, p.assignments, p.removals)
	p.plan.Paced = len(users)+p.added/newUsersPerUser >= pacedUsers
	return p.plan, nil
}

func checkGrants(user string, grants Grants) error {
	if user == Root {
		return fmt.Errorf("%w: root already has full access", fencing.ErrInvalidName)
	}
	for prefix := range grants.Prefixes {
		if prefix == "" { // an empty prefix would match all locks, and may come from an unset variable
			return fmt.Errorf("user %s: %w: a prefix is empty", user, fencing.ErrInvalidName)
		}
		if err := checkNewPrefix(prefix); err != nil {
			return fmt.Errorf("user %s: %w", user, err)
		}
	}
	return CheckName(user)
}

// configuredAdmins returns the users in the --auth-admins of the member that answers. Plain etcd has none.
func (c *Client) configuredAdmins(ctx context.Context) ([]string, error) {
	return read(ctx, c, "list users", func(ctx context.Context) ([]string, error) {
		var header metadata.MD
		auth := clientv3.RetryAuthClient(c.etcd)
		_, err := auth.UserList(ctx, &pb.AuthUserListRequest{}, grpc.Header(&header), grpc.WaitForReady(true))
		return header.Get(keys.ConfiguredAdmins), clientv3.ContextError(ctx, err)
	})
}

// roles returns the permissions of each of the named roles that exists.
func (c *Client) roles(ctx context.Context, names []string) (map[string][]Permission, error) {
	list, err := read(ctx, c, "list roles", c.etcd.RoleList)
	if err != nil {
		return nil, err
	}

	slices.Sort(names)
	roles := map[string][]Permission{}
	for _, role := range list.Roles {
		if _, named := slices.BinarySearch(names, role); !named {
			continue
		}
		permissions, err := c.permissions(ctx, role)
		if errors.Is(err, ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		roles[role] = permissions
	}
	return roles, nil
}

// planner builds a plan from what has been read. It sends no request.
type planner struct {
	client    *Client
	space     keys.Space
	users     map[string]User
	untouched []User                  // the users that no plan manages; only they can still have a deleted user's role afterwards
	roles     map[string][]Permission // those that exist, or that an earlier step adds

	plan                             Plan
	additions, assignments, removals []step // the three phases
	added                            int    // the number of new users
}

// refuse notes an operation that the members would refuse.
func (p *planner) refuse(op string) {
	p.plan.Refusals = errors.Join(p.plan.Refusals, p.client.explain(op, ErrConfiguredAdmin, mayWrite))
}

// grant plans the steps that leave a user with exactly the wanted grants.
func (p *planner) grant(name string, wanted Grants) {
	c, own := p.client, OwnRole(name)
	user, exists := p.users[name]
	changed := false
	add := func(phase *[]step, run func(context.Context) error) {
		*phase = append(*phase, step{name, run})
		changed = true
	}

	roles := []string{appliedRole, own}
	if wanted.Admin {
		roles = append(roles, Root)
	}

	p.ensureRole(appliedRole)
	if !exists {
		p.added++
		add(&p.additions, func(ctx context.Context) error { return c.AddUser(ctx, name, "") })
	}
	for _, role := range roles {
		if slices.Contains(user.Roles, role) {
			continue
		}
		phase := &p.assignments
		if role == appliedRole {
			phase = &p.additions
		}
		p.ensureRole(role)
		add(phase, func(ctx context.Context) error { return c.grantRole(ctx, name, role) })
	}

	current, permissions := p.roles[own], wanted.permissions(p.space)
	var kept, restricted []keys.Range
	for _, permission := range permissions {
		r := permission.Range
		kept = append(kept, r)

		grant := func(ctx context.Context) error { return c.grantRange(ctx, own, r, permission.Type) }
		switch {
		case permission.Type == ReadOnly && len(writable(current, []keys.Range{r})) > 0:
			add(&p.removals, grant)
			restricted = append(restricted, r)
		case !slices.Contains(current, permission):
			add(&p.additions, grant)
		}
	}
	if len(restricted) > 0 {
		add(&p.removals, func(ctx context.Context) error { return c.dropWrites(ctx, own, restricted) })
	}

	for _, permission := range current {
		if !slices.Contains(kept, permission.Range) {
			add(&p.removals, func(ctx context.Context) error { return c.revokeRange(ctx, own, permission.Range) })
		}
	}
	for _, role := range user.Roles {
		if role != Root && !slices.Contains(roles, role) {
			add(&p.removals, func(ctx context.Context) error { return c.revokeRole(ctx, name, role) })
		}
	}
	if !wanted.Admin && slices.Contains(user.Roles, Root) { // last, because the user may be the caller
		add(&p.removals, func(ctx context.Context) error { return c.RevokeAdmin(ctx, name) })
	}

	result := map[string][]Permission{appliedRole: p.roles[appliedRole], own: permissions}
	if changed {
		change := Change{User: name, After: p.rights(roles, result)}
		if exists {
			change.Before = p.rights(user.Roles, p.roles)
		}
		p.plan.Changes = append(p.plan.Changes, change)
	}
	for _, prefix := range slices.Sorted(maps.Keys(wanted.Prefixes)) {
		if wanted.Prefixes[prefix] == ReadOnly {
			p.plan.Overrides = append(p.plan.Overrides, overridesOf(User{name, roles}, result, p.space, prefix, false)...)
		}
	}
}

// ensureRole plans to add a role, unless it exists by then.
func (p *planner) ensureRole(role string) {
	if _, exists := p.roles[role]; !exists {
		p.roles[role] = nil
		p.additions = append(p.additions, step{run: func(ctx context.Context) error { return p.client.ensureRole(ctx, role) }})
	}
}

func (p *planner) delete(user User) {
	p.removals = append(p.removals, step{user.Name, func(ctx context.Context) error {
		_, err := p.client.deleteUser(ctx, user.Name, append(p.untouched, user))
		return err
	}})
	p.plan.Changes = append(p.plan.Changes, Change{User: user.Name, Before: p.rights(user.Roles, p.roles)})
}

// sharers returns the users that no plan manages, but that somebody has given the own role of a wanted user.
func (p *planner) sharers(wanted map[string]Grants) []User {
	own := map[string]bool{}
	for name := range wanted {
		own[OwnRole(name)] = true
	}
	return slices.DeleteFunc(slices.Clone(p.untouched), func(user User) bool {
		return !slices.ContainsFunc(user.Roles, func(role string) bool { return own[role] })
	})
}

// noteSharers adds a change for each of the sharers whose rights change with the roles that it shares. That takes no step.
func (p *planner) noteSharers(sharers []User, wanted map[string]Grants) {
	result := maps.Clone(p.roles)
	for name, grants := range wanted {
		result[OwnRole(name)] = grants.permissions(p.space)
	}
	for _, user := range sharers {
		if before, after := p.rights(user.Roles, p.roles), p.rights(user.Roles, result); !reflect.DeepEqual(before, after) {
			p.plan.Changes = append(p.plan.Changes, Change{user.Name, before, after})
		}
	}
}

// rights returns what a user may do with these roles.
func (p *planner) rights(roles []string, permissionsOf map[string][]Permission) *Rights {
	var permissions []Permission
	for _, role := range roles {
		if role != Root {
			permissions = append(permissions, permissionsOf[role]...)
		}
	}
	rights := rightsOf(permissions, p.space)
	rights.Root = slices.Contains(roles, Root)
	return &rights
}
