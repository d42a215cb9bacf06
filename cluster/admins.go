package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func (c Config) checkAdmins() error {
	for _, name := range c.Admins {
		if err := admin.CheckName(name); err != nil {
			return fmt.Errorf("administrators: %w", err)
		}
	}
	return nil
}

// requireAuth sets up the administrators of Config.Admins, and turns authentication on. The members of a new cluster all
// do so at once, so a step may fail because another member has just completed it. The next attempt skips that step.
func (m *Member) requireAuth(ctx context.Context) error {
	if len(m.cfg.Admins) == 0 {
		return nil
	}
	if !m.node.Server.AuthStore().IsAuthEnabled() && !m.adminCanLogIn() {
		return errors.New("that would lock everybody out, because no administrator has a password, and this member " +
			"accepts neither certificates nor JWTs; start it without --auth-admins (FENCELOCK_SERVER_AUTH_ADMINS)")
	}

	return m.node.Until(ctx, func() bool {
		err := m.enableAuth(ctx)
		if err != nil {
			m.log.Debug("authentication is not set up yet", zap.Error(err))
		}
		return err == nil
	})
}

// adminCanLogIn reports whether root or one of Config.Admins has a way to log in at this member.
func (m *Member) adminCanLogIn() bool {
	if m.cfg.acceptsCertificatesOrJWTs() {
		return true
	}

	tx := schema.NewAuthBackend(m.log, m.node.Server.Backend()).ReadTx()
	tx.RLock()
	defer tx.RUnlock()
	hasPassword := func(name string) bool { return len(tx.UnsafeGetUser(name).GetPassword()) > 0 }
	return hasPassword(admin.Root) || slices.ContainsFunc(m.cfg.Admins, hasPassword)
}

// acceptsCertificatesOrJWTs reports whether a user without a password can log in.
func (c Config) acceptsCertificatesOrJWTs() bool {
	return c.ClientTLS.ClientCertAuth || c.ClientTLS.ClientCertOptional || len(c.Issuers) > 0
}

// enableAuth is one attempt of requireAuth. It writes only what is missing, so an ordinary restart writes nothing.
func (m *Member) enableAuth(ctx context.Context) error {
	server, store := m.node.Server, m.node.Server.AuthStore()
	if _, err := store.RoleGet(&pb.AuthRoleGetRequest{Role: admin.Root}); err != nil {
		if _, err := server.RoleAdd(m.node.AsRoot(ctx), &pb.AuthRoleAddRequest{Name: admin.Root}); err != nil {
			return err
		}
	}

	for _, name := range slices.Concat([]string{admin.Root}, m.cfg.Admins) {
		user, err := store.UserGet(&pb.AuthUserGetRequest{Name: name})
		if err != nil {
			add := &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}
			if _, err := server.UserAdd(m.node.AsRoot(ctx), add); err != nil {
				return err
			}
		}

		if slices.Contains(user.GetRoles(), admin.Root) {
			continue
		}
		if _, err := server.UserGrantRole(m.node.AsRoot(ctx), &pb.AuthUserGrantRoleRequest{User: name, Role: admin.Root}); err != nil {
			return err
		}
		m.log.Info("made a user an administrator, because of --auth-admins", zap.String("user", name))
	}

	if store.IsAuthEnabled() {
		return nil
	}
	if _, err := server.AuthEnable(ctx, &pb.AuthEnableRequest{}); err != nil {
		return err
	}
	m.log.Info("turned authentication on, because of --auth-admins")
	return nil
}

// keepAuth is the interceptor that refuses to undo requireAuth, because the next start would silently do it again.
// While authentication is on, etcd itself protects the user root and the role root.
func (m *Member) keepAuth(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if _, disables := req.(*pb.AuthDisableRequest); disables && len(m.cfg.Admins) > 0 {
		return nil, status.Error(codes.FailedPrecondition, "authentication stays on while the members run with --auth-admins")
	}
	if m.cfg.removesAdmin(req) {
		return nil, admin.ErrConfiguredAdmin
	}

	resp, err := next(ctx, req)
	if _, lists := req.(*pb.AuthUserListRequest); lists && err == nil && len(m.cfg.Admins) > 0 { // lets a plan foresee the refusal
		_ = grpc.SetHeader(ctx, metadata.MD{keys.ConfiguredAdmins: m.cfg.Admins}) // fails only if the caller has left
	}
	return resp, err
}

// removesAdmin reports whether a request is a step in deleting or demoting one of c.Admins.
func (c Config) removesAdmin(req any) bool {
	switch r := req.(type) {
	case *pb.AuthUserDeleteRequest:
		return slices.Contains(c.Admins, r.Name)
	case *pb.AuthUserRevokeRoleRequest:
		return r.Role == admin.Root && slices.Contains(c.Admins, r.Name)
	case *pb.AuthRoleDeleteRequest: // our commands delete a user's own role first, and must not stop halfway
		return slices.ContainsFunc(c.Admins, func(name string) bool { return admin.OwnRole(name) == r.Role })
	}
	return false
}
