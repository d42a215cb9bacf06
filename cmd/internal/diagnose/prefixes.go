package diagnose

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// GrantedPrefixes returns the prefixes whose locks a user's roles allow it to read. They are sorted, and do not overlap.
// Any user may look up their own prefixes.
func GrantedPrefixes(ctx context.Context, c *core.Core, name string) ([]string, error) {
	user, err := conn.Call(ctx, c.Conn, "read the user", func(ctx context.Context) (*clientv3.AuthUserGetResponse, error) {
		return c.Conn.Etcd.UserGet(ctx, name)
	})
	if err != nil {
		return nil, err
	}
	if slices.Contains(user.Roles, "root") {
		return []string{""}, nil
	}

	var prefixes []string
	for _, name := range user.Roles {
		role, err := conn.Call(ctx, c.Conn, "read its role", func(ctx context.Context) (*clientv3.AuthRoleGetResponse, error) {
			return c.Conn.Etcd.RoleGet(ctx, name)
		})
		if err != nil {
			return nil, err
		}
		for _, perm := range role.Perm {
			prefix, ok := c.Space.PrefixOf(keys.Range{From: string(perm.Key), To: string(perm.RangeEnd)})
			if ok && perm.PermType != clientv3.PermWrite {
				prefixes = append(prefixes, prefix)
			}
		}
	}
	return keys.Outermost(prefixes), nil
}
