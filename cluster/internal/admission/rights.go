package admission

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	etcdtxn "go.etcd.io/etcd/server/v3/etcdserver/txn"
	"go.etcd.io/etcd/server/v3/lease"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/fencelock/fencelock/cluster/internal/leases"
	"github.com/fencelock/fencelock/internal/secure/connlimit"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// identity describes the caller that made a request.
type identity struct {
	user *auth.AuthInfo // nil if the cluster has no users
	root bool           // has all rights, as every caller does in a cluster without users

	passwordDigest string // a digest of the user's password hash when the caller was identified; see account
	byToken        bool   // the caller presented a login token rather than a certificate

	ends time.Time // when a JWT login expires; zero for other logins, whose streams outlast their tokens
}

// name returns the user's name, or "" if the cluster has no users.
func (who identity) name() string {
	if who.user == nil {
		return ""
	}
	return who.user.Username
}

type userKey struct{}

// withUser returns a context for which [User] returns this caller.
func (who identity) withUser(ctx context.Context) context.Context {
	if who.user == nil {
		return ctx
	}
	return context.WithValue(ctx, userKey{}, who.user)
}

// User returns the user whose rights a call has been checked against. It is the zero value if the
// cluster had no users then.
func User(ctx context.Context) auth.AuthInfo {
	if user, ok := ctx.Value(userKey{}).(*auth.AuthInfo); ok {
		return *user
	}
	return auth.AuthInfo{}
}

// authorize returns etcd's own error if the caller may not make a request; req is nil for a stream.
//
// A client may log in or be granted a right at one member, and send its next request to another that has not applied
// that yet. So a member catches up and checks again before it refuses.
//
// It also catches up if a request carries a login token although authentication seems to be off. Authentication may
// just have been enabled, and etcd would then refuse the request, because it was proposed without its user.
func (c *controller) authorize(ctx context.Context, method string, req any) (identity, error) {
	if strings.HasPrefix(method, "/grpc.health.v1.Health/") {
		return identity{}, nil
	}

	who, err := c.checkAccess(ctx, method, req)
	tokenIgnored := who.user == nil && loginToken(ctx) != ""
	if err == nil && !tokenIgnored {
		trustConnection(ctx, who)
		return who, nil
	}

	if c.Server().Lead() != 0 && c.catchUp(ctx) == nil {
		who, err = c.checkAccess(ctx, method, req)
	} else if err != nil && !errors.Is(err, auth.ErrUserEmpty) {
		return identity{}, ErrNotAdmitted // another member may be more up to date
	}

	switch {
	case err == nil:
		trustConnection(ctx, who)
		return who, nil
	case errors.Is(err, auth.ErrUserEmpty):
		return identity{}, rpctypes.ErrGRPCUserEmpty
	case errors.Is(err, auth.ErrInvalidAuthToken):
		return identity{}, rpctypes.ErrGRPCInvalidAuthToken
	case errors.Is(err, auth.ErrAuthOldRevision):
		return identity{}, rpctypes.ErrGRPCAuthOldRevision
	default:
		return identity{}, rpctypes.ErrGRPCPermissionDenied
	}
}

// trustConnection protects the connection of an authorized request. A member that is at its limit of connections closes
// unprotected ones to make room, so a flood of unauthenticated callers could otherwise evict a client.
func trustConnection(ctx context.Context, who identity) {
	if p, ok := peer.FromContext(ctx); ok {
		connlimit.Trust(p.LocalAddr, who.name())
	}
}

// checkAccess checks a request against the state that this member has applied. It returns errors of package auth.
func (c *controller) checkAccess(ctx context.Context, method string, req any) (identity, error) {
	store := c.Server().AuthStore()
	if !store.IsAuthEnabled() {
		required := metadata.ValueFromIncomingContext(ctx, keys.LoginRequired) != nil
		if required || (c.NeedsProof && store.AuthInfoFromTLS(ctx) == nil) {
			return identity{}, auth.ErrUserEmpty
		}
		return identity{root: true}, nil
	}

	who, err := c.identify(ctx)
	if err != nil {
		return identity{}, err
	}

	// Root may do anything, and ErrPermissionDenied means an ordinary user. Any other error refuses the request, as it
	// does for a certificate whose name is not a user. etcd itself would let such a caller grant leases and list the
	// members.
	if err := store.IsAdminPermitted(who.user); !errors.Is(err, auth.ErrPermissionDenied) {
		who.root = err == nil
		return who, err
	}
	return who, c.checkPermissions(who.user, method, req)
}

// checkPermissions checks the request of a user other than root. It covers every request for which
// etcd or checkCost would do work before etcd checks the permissions itself.
func (c *controller) checkPermissions(caller *auth.AuthInfo, method string, req any) error {
	store := c.Server().AuthStore()
	if txn := asTxn(req); txn != nil {
		if !etcdtxn.IsTxnReadonly(txn) && !writes(txn) {
			if err := c.checkNestedRead(caller, txn); err != nil {
				return err
			}
		}
		// For a put under a lease, etcd also checks the lease's other keys when it applies the put. The fake lessor
		// skips that expensive check here.
		return apply.CheckTxnAuth(store, caller, &lease.FakeLessor{}, txn)
	}

	switch r := req.(type) {
	case *pb.LeaseGrantRequest:
		return c.checkLease(caller, r.ID)
	case *pb.LeaseRevokeRequest:
		for _, key := range leases.Keys(c.Server(), r.ID) {
			if err := store.IsPutPermitted(caller, []byte(key)); err != nil {
				return err
			}
		}
		return c.checkLease(caller, r.ID)
	case *pb.LeaseLeasesRequest: // the list would reveal IDs, and whoever knows the ID of an empty lease can revoke it
		return auth.ErrPermissionDenied

	// The lock and election services call etcd directly, bypassing all interceptors. See also asTxn.
	case *v3lockpb.UnlockRequest:
		return store.IsPutPermitted(caller, r.Key)
	case *v3electionpb.ResignRequest:
		return store.IsPutPermitted(caller, r.GetLeader().GetKey())

	// Users may query their own account and roles. Other queries are refused below.
	case *pb.AuthUserGetRequest:
		if r.Name == caller.Username {
			return nil
		}
	case *pb.AuthRoleGetRequest:
		if store.HasRole(caller.Username, r.Role) {
			return nil
		}
	}

	if method == pb.Maintenance_Snapshot_FullMethodName {
		return auth.ErrPermissionDenied
	}
	if strings.HasPrefix(method, "/etcdserverpb.Auth/") { // etcd would hash a new password first
		return auth.ErrPermissionDenied
	}
	return nil
}

// checkLease checks the right to grant or revoke a lease: the user must be allowed to write some key. etcd requires no
// such right, so a user who may only read could fill the store and the Raft log with leases.
func (c *controller) checkLease(caller *auth.AuthInfo, id int64) error {
	if id == c.RootLease || !c.account(caller.Username).mayWrite {
		return auth.ErrPermissionDenied
	}
	return nil
}

// checkNestedRead checks a read-only transaction that etcd appends to the Raft log because it contains a nested
// transaction. It must name at least one key, and the caller must have the right to write every key that it names.
func (c *controller) checkNestedRead(caller *auth.AuthInfo, txn *pb.TxnRequest) error {
	scans := accessesOf(txn).scans
	if len(scans) == 0 {
		return auth.ErrPermissionDenied
	}

	for _, s := range scans {
		if err := c.Server().AuthStore().IsDeleteRangePermitted(caller, s.key, s.end); err != nil {
			return err
		}
	}
	return nil
}

// writes reports whether a transaction has a put or a delete, in any branch and at any depth.
func writes(txn *pb.TxnRequest) bool {
	isWrite := func(op *pb.RequestOp) bool {
		if nested := op.GetRequestTxn(); nested != nil {
			return writes(nested)
		}
		return op.GetRequestPut() != nil || op.GetRequestDeleteRange() != nil
	}
	return slices.ContainsFunc(txn.Success, isWrite) || slices.ContainsFunc(txn.Failure, isWrite)
}

// asTxn returns a request to the key-value store as a transaction, and nil for other requests.
// For a lock or election request, it returns the equivalent reads and puts.
func asTxn(req any) *pb.TxnRequest {
	var op *pb.RequestOp
	switch r := req.(type) {
	case *pb.TxnRequest:
		return r
	case *pb.RangeRequest:
		op = &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
	case *pb.PutRequest:
		op = &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	case *pb.DeleteRangeRequest:
		op = &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
	case *v3lockpb.LockRequest:
		return joinQueue(r.Name, nil, r.Lease)
	case *v3electionpb.CampaignRequest:
		return joinQueue(r.Name, r.Value, r.Lease)
	case *v3electionpb.ProclaimRequest:
		return asTxn(&pb.PutRequest{Key: r.GetLeader().GetKey(), Value: r.Value, Lease: r.GetLeader().GetLease()})
	case *v3electionpb.LeaderRequest:
		return readQueue(r.Name)
	default:
		return nil
	}
	return &pb.TxnRequest{Success: []*pb.RequestOp{op}}
}

// readQueue returns the read by which etcd finds the oldest key of a lock or an election: it reads and sorts all the keys.
func readQueue(name []byte) *pb.TxnRequest {
	return asTxn(&pb.RangeRequest{Key: fmt.Appendf(nil, "%s/", name), RangeEnd: fmt.Appendf(nil, "%s0", name)})
}

// joinQueue returns the operations by which etcd adds a key to a lock or an election.
func joinQueue(name, value []byte, leaseID int64) *pb.TxnRequest {
	txn := asTxn(&pb.PutRequest{Key: fmt.Appendf(nil, "%s/%x", name, leaseID), Value: value, Lease: leaseID})
	txn.Success = append(txn.Success, readQueue(name).Success...)
	return txn
}
