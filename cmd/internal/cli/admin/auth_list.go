package admin

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

const authIsOff = "Authentication is off: every client that a member admits has full access."

func newAuthListCommand(a *app.App) *cobra.Command {
	cmd := authCommand(a, "list", "List users and their permissions", listUsers)
	cmd.Long = `List users and their permissions, and show whether authentication is on. Permissions that
apply to other namespaces or were granted by other tools are shown as key ranges.`
	return cmd
}

func listUsers(ctx context.Context, op operator, _ []string) error {
	enabled, err := op.cluster.AuthEnabled(ctx)
	if err != nil {
		return err
	}
	users, err := op.cluster.Users(ctx)
	if err != nil {
		return err
	}

	state := authState{Enabled: enabled, Users: []authUser{}}
	for _, u := range users {
		rights, err := op.cluster.Rights(ctx, u.Name, op.space)
		if err != nil {
			return err
		}
		state.Users = append(state.Users, authUserOf(u.Name, rights))
	}
	return op.print(state)
}

// authState is the result of "auth list".
type authState struct {
	Enabled bool       `json:"enabled"`
	Users   []authUser `json:"users"`
}

// authUser is a user with the rights of all its roles.
type authUser struct {
	Name     string     `json:"name"`
	Admin    bool       `json:"admin"`
	Prefixes []string   `json:"prefixes"`
	ReadOnly []string   `json:"read_only_prefixes"`
	Others   []keyRight `json:"other_rights"`
}

// keyRight is a permission on a range of keys.
type keyRight struct {
	Type     string `json:"type"` // "read", "write" or "readwrite"
	Key      string `json:"key"`
	RangeEnd string `json:"range_end"` // empty if the permission covers only Key
}

func authUserOf(name string, rights admin.Rights) authUser {
	user := authUser{
		Name:     name,
		Admin:    rights.Root,
		Prefixes: append([]string{}, rights.ReadWrite...),
		ReadOnly: append([]string{}, rights.ReadOnly...),
		Others:   []keyRight{},
	}
	for _, p := range rights.Others {
		user.Others = append(user.Others, keyRight{Type: string(p.Type), Key: p.From, RangeEnd: p.To})
	}
	return user
}

func (r keyRight) keys() string {
	switch r.RangeEnd {
	case clientv3.GetPrefixRangeEnd(r.Key):
		return output.Visible(r.Key) + "*"
	case "":
		return output.Visible(r.Key)
	}
	return output.Visible(r.Key) + " to " + output.Visible(r.RangeEnd)
}

// shownRight is a right as a table shows it.
type shownRight struct{ access, keys string }

// rights returns all rights of a user, who may be nil. That of an administrator comes first.
func (u *authUser) rights() []shownRight {
	if u == nil {
		return nil
	}

	var rights []shownRight
	if u.Admin {
		rights = append(rights, shownRight{"everything", "all"})
	}
	for _, prefix := range u.Prefixes {
		rights = append(rights, shownRight{string(admin.ReadWrite), locksUnder(prefix)})
	}
	for _, prefix := range u.ReadOnly {
		rights = append(rights, shownRight{string(admin.ReadOnly), locksUnder(prefix)})
	}
	for _, right := range u.Others {
		rights = append(rights, shownRight{right.Type, right.keys()})
	}
	return rights
}

func (s authState) Table(w io.Writer) {
	output.Row(w, "USER", "RIGHT", "KEYS")
	for _, u := range s.Users {
		rights := u.rights()
		if u.Admin {
			rights = rights[:1] // it covers the others
		} else if len(rights) == 0 {
			rights = []shownRight{{"nothing", "-"}}
		}
		for _, right := range rights {
			output.Row(w, output.Visible(u.Name), right.access, right.keys)
		}
	}

	if s.Enabled {
		fmt.Fprint(w, "\nAuthentication is on.\n")
	} else {
		fmt.Fprintln(w, "\n"+authIsOff)
	}
}
