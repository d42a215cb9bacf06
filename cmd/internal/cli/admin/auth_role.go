package admin

import (
	"context"
	"io"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

func newAuthRoleCommand(a *app.App) *cobra.Command {
	var prefix string
	var readOnly bool
	grant := authCommand(a, "grant ROLE --prefix PREFIX/", "Let a role work with the locks under a prefix",
		func(ctx context.Context, op operator, args []string) error {
			return op.cluster.GrantPrefix(ctx, args[0], op.space, prefix, accessOf(readOnly))
		})
	revoke := authCommand(a, "revoke ROLE --prefix PREFIX/", `Undo "grant"`, func(ctx context.Context, op operator, args []string) error {
		return op.cluster.RevokePrefix(ctx, args[0], op.space, prefix)
	})
	addPrefixFlag(grant, &prefix)
	addReadOnlyFlag(grant, &readOnly)
	addPrefixFlag(revoke, &prefix)

	cmd := &cobra.Command{Use: "role", Short: "Add, change and list roles", Args: app.NoSuchCommand, RunE: app.CommandMissing}
	cmd.AddCommand(
		authCommand(a, "add ROLE", "Add a role", func(ctx context.Context, op operator, args []string) error {
			return op.cluster.AddRole(ctx, args[0])
		}),
		authCommand(a, "delete ROLE", "Delete a role, and take it from all users", func(ctx context.Context, op operator, args []string) error {
			return op.cluster.DeleteRole(ctx, args[0])
		}),
		grant,
		revoke,
		authCommand(a, "list", "List roles and their rights", listRoles),
	)
	return cmd
}

func listRoles(ctx context.Context, op operator, _ []string) error {
	roles, err := op.cluster.Roles(ctx)
	if err != nil {
		return err
	}
	list := authRoles{}
	for _, role := range roles {
		prefixes, others := role.Prefixes(op.space)
		list = append(list, authRole{Name: role.Name, Rights: rightsOf(role.Permissions), prefixes: prefixes, others: rightsOf(others)})
	}
	return op.print(list)
}

// authRight is one right of a role.
type authRight struct {
	Type     string `json:"type"` // "read", "write" or "readwrite"
	Key      string `json:"key"`
	RangeEnd string `json:"range_end"` // empty: only Key
	Prefix   bool   `json:"prefix"`    // the range is all keys that begin with Key
}

func rightsOf(permissions []admin.Permission) []authRight {
	rights := []authRight{}
	for _, p := range permissions {
		rights = append(rights, authRight{Type: string(p.Type), Key: p.From, RangeEnd: p.To, Prefix: p.To == clientv3.GetPrefixRangeEnd(p.From)})
	}
	return rights
}

func (r authRight) keys() string {
	switch {
	case r.Prefix:
		return output.Visible(r.Key) + "*"
	case r.RangeEnd != "":
		return output.Visible(r.Key) + " to " + output.Visible(r.RangeEnd)
	}
	return output.Visible(r.Key)
}

// authRole is a role with its rights.
type authRole struct {
	Name   string      `json:"name"`
	Rights []authRight `json:"rights"`

	// The table shows Rights as the prefixes that were granted, and the rest.
	prefixes map[admin.Access][]string
	others   []authRight
}

type authRoles []authRole

func (list authRoles) Table(w io.Writer) {
	output.Row(w, "ROLE", "RIGHT", "KEYS")
	for _, r := range list {
		name := output.Visible(r.Name)
		if r.Name == admin.Root {
			output.Row(w, name, "everything", "all")
			continue
		}
		for _, access := range []admin.Access{admin.ReadWrite, admin.ReadOnly} {
			for _, prefix := range r.prefixes[access] {
				output.Row(w, name, string(access), "locks under "+output.Visible(prefix))
			}
		}
		for _, right := range r.others {
			output.Row(w, name, right.Type, right.keys())
		}
		if len(r.Rights) == 0 {
			output.Row(w, name, "nothing", "-")
		}
	}
}
