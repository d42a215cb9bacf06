package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/auth"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/internal/keys"
)

// describe returns the name of the action that a request asks for, and what its user will have done if it
// succeeds. The name is empty if the request is not an administrative action.
func (t *Trail) describe(req any) (action, detail string) {
	switch r := req.(type) {
	case *pb.AuthEnableRequest:
		return "auth-enable", "turned authentication on"
	case *pb.AuthDisableRequest:
		return "auth-disable", "turned authentication off"

	case *pb.AuthUserAddRequest:
		return "user-add", fmt.Sprintf("added the user %q", r.Name)
	case *pb.AuthUserDeleteRequest:
		return "user-delete", fmt.Sprintf("deleted the user %q", r.Name)
	case *pb.AuthUserChangePasswordRequest:
		return "user-passwd", fmt.Sprintf("changed the password of the user %q", r.Name)
	case *pb.AuthUserGrantRoleRequest:
		return "user-grant-role", fmt.Sprintf("granted the role %q to the user %q", r.Role, r.User)
	case *pb.AuthUserRevokeRoleRequest:
		return "user-revoke-role", fmt.Sprintf("revoked the role %q from the user %q", r.Role, r.Name)

	case *pb.AuthRoleAddRequest:
		return "role-add", fmt.Sprintf("added the role %q", r.Name)
	case *pb.AuthRoleDeleteRequest:
		return "role-delete", fmt.Sprintf("deleted the role %q", r.Role)
	case *pb.AuthRoleGrantPermissionRequest:
		access, which := strings.ToLower(r.Perm.GetPermType().String()), keyRange(r.Perm.GetKey(), r.Perm.GetRangeEnd())
		return "role-grant-permission", fmt.Sprintf("granted the role %q %s access to %s", r.Name, access, which)
	case *pb.AuthRoleRevokePermissionRequest:
		return "role-revoke-permission", fmt.Sprintf("revoked the access of the role %q to %s", r.Role, keyRange(r.Key, r.RangeEnd))

	case *pb.MemberAddRequest:
		if r.IsLearner {
			return "member-add", fmt.Sprintf("added a learner at %q", strings.Join(r.PeerURLs, ","))
		}
		return "member-add", fmt.Sprintf("added a voter at %q", strings.Join(r.PeerURLs, ","))
	case *pb.MemberPromoteRequest:
		return "member-promote", "promoted " + t.member(r.ID)
	case *pb.MemberUpdateRequest:
		return "member-update", fmt.Sprintf("moved %s to %q", t.member(r.ID), strings.Join(r.PeerURLs, ","))
	case *pb.MemberRemoveRequest:
		return "member-remove", "removed " + t.member(r.ID)
	}
	return "", ""
}

// keyRange describes the keys of a permission.
func keyRange(from, to []byte) string {
	switch string(to) {
	case "":
		return fmt.Sprintf("the key %q", from)
	case "\x00":
		return fmt.Sprintf("all keys from %q on", from)
	}
	return fmt.Sprintf("the keys from %q to %q", from, to)
}

// member describes a member by its ID, and by its name if it has one.
func (t *Trail) member(id uint64) string {
	if m := t.node.Server.Cluster().Member(types.ID(id)); m != nil && m.Name != "" {
		return fmt.Sprintf("the member %q (%x)", m.Name, id)
	}
	return fmt.Sprintf("the member %x", id)
}

// recordPurge records the purge that a request announces, if any. It returns an error if the user may not delete
// all that the purge names.
func (t *Trail) recordPurge(ctx context.Context) error {
	announced := metadata.ValueFromIncomingContext(ctx, keys.PurgeHeader)
	if len(announced) == 0 {
		return nil
	}
	var purge keys.Purge
	err := json.Unmarshal([]byte(announced[0]), &purge)
	space, invalidSpace := keys.NewSpace(purge.Namespace)
	check := keys.CheckName
	if purge.Prefix {
		check = keys.CheckPrefix
	}
	if err := errors.Join(err, invalidSpace, check(purge.Name)); err != nil {
		return status.Errorf(codes.InvalidArgument, "the announcement of a purge is invalid: %v", err)
	}

	ranges, detail := []keys.Range{keys.KeyRange(space.Fence(purge.Name))}, "started to purge the lock "
	if purge.Prefix {
		ranges, detail = space.Ranges(purge.Name), "started to purge the locks that begin with "
	}
	user := admission.User(ctx)
	for _, r := range ranges {
		switch err := t.node.Server.AuthStore().IsDeleteRangePermitted(&user, []byte(r.From), []byte(r.To)); {
		case errors.Is(err, auth.ErrAuthOldRevision):
			return rpctypes.ErrGRPCAuthOldRevision
		case err != nil:
			return rpctypes.ErrGRPCPermissionDenied
		}
	}

	detail += strconv.Quote(purge.Name)
	if space.String() != keys.DefaultNamespace {
		detail += fmt.Sprintf(" in the namespace %q", space)
	}
	if purge.Force {
		detail += ", with --force"
	}
	t.record(ctx, "purge", detail)
	return nil
}
