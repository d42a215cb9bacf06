package admission_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/maintenance"
	"github.com/fencelock/fencelock/internal/test/require"
)

// methods lists the methods of the client port by reflection, so that methods added by a later etcd are tested, too.
func methods() (all []string) {
	for _, file := range []protoreflect.FileDescriptor{
		(&pb.PutRequest{}).ProtoReflect().Descriptor().ParentFile(),
		(&v3lockpb.LockRequest{}).ProtoReflect().Descriptor().ParentFile(),
		(&v3electionpb.CampaignRequest{}).ProtoReflect().Descriptor().ParentFile(),
	} {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				all = append(all, fmt.Sprintf("/%s/%s", service.FullName(), service.Methods().Get(j).Name()))
			}
		}
	}
	return all
}

func TestStrangersDoNotReachRaft(t *testing.T) {
	m := startMember(t).withUsers()
	before := m.raftIndex()

	for _, method := range methods() {
		for _, caller := range []struct {
			name string
			ctx  context.Context
			want error
		}{
			{"no login", t.Context(), rpctypes.ErrUserEmpty},
			{"a made-up token", m.withToken("abc.1"), rpctypes.ErrInvalidAuthToken},
			{"a token from the future", m.withToken("abc.99999999"), rpctypes.ErrInvalidAuthToken},
		} {
			switch {
			case strings.HasSuffix(method, "/Authenticate"):
				caller.want = rpctypes.ErrAuthFailed
			case strings.HasSuffix(method, "/AuthStatus"):
				caller.want = nil
			}
			m.wantErr(method+" with "+caller.name, m.conn.Invoke(caller.ctx, method, &emptypb.Empty{}, &emptypb.Empty{}), caller.want)
		}
	}

	if grown := m.raftIndex() - before; grown != 0 {
		t.Errorf("the Raft log has grown by %d entries, want 0", grown)
	}
}

func TestForbiddenRequestsDoNotReachRaft(t *testing.T) {
	m := startMember(t).withUsers()
	before := m.raftIndex()
	denied := func(_ any, err error) {
		t.Helper()
		m.wantErr("ann's request", err, rpctypes.ErrPermissionDenied)
	}

	denied(m.kv().Put(m.ann, "bob/a", "v"))
	denied(m.kv().Delete(m.ann, "ann/", clientv3.WithFromKey()))
	denied(m.kv().Txn(m.ann).Else(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("bob/a", "v")}, nil)).Commit())
	denied(pb.NewAuthClient(m.conn).UserAdd(m.ann, &pb.AuthUserAddRequest{Name: "eve", Password: "secret"}))
	denied(pb.NewLeaseClient(m.conn).LeaseGrant(m.ann, &pb.LeaseGrantRequest{ID: maintenance.DefragLease, TTL: 60}))
	denied(pb.NewLeaseClient(m.conn).LeaseRevoke(m.ann, &pb.LeaseRevokeRequest{ID: maintenance.DefragLease}))
	denied(pb.NewLeaseClient(m.conn).LeaseLeases(m.ann, &pb.LeaseLeasesRequest{}))

	locks, elections := v3lockpb.NewLockClient(m.conn), v3electionpb.NewElectionClient(m.conn)
	leader := &v3electionpb.LeaderKey{Name: []byte("bob/a"), Key: []byte("bob/a/1")}
	denied(locks.Lock(m.ann, &v3lockpb.LockRequest{Name: leader.Name}))
	denied(locks.Unlock(m.ann, &v3lockpb.UnlockRequest{Key: leader.Key}))
	denied(elections.Campaign(m.ann, &v3electionpb.CampaignRequest{Name: leader.Name}))
	denied(elections.Proclaim(m.ann, &v3electionpb.ProclaimRequest{Leader: leader}))
	denied(elections.Leader(m.ann, &v3electionpb.LeaderRequest{Name: leader.Name}))
	denied(elections.Resign(m.ann, &v3electionpb.ResignRequest{Leader: leader}))

	if grown := m.raftIndex() - before; grown != 0 {
		t.Errorf("the Raft log has grown by %d entries, want 0", grown)
	}

	_, err := m.kv().Put(m.ann, "ann/a", "v")
	m.wantErr("a put below ann/", err, nil)
	_, err = pb.NewAuthClient(m.conn).UserGet(m.ann, &pb.AuthUserGetRequest{Name: "ann"})
	m.wantErr("ann asks for her roles", err, nil)
}

// etcd sends several kinds of request through the Raft log although they write nothing.
func TestReadersDoNotReachRaft(t *testing.T) {
	m := startMember(t).withUsers()
	auth := clientv3.NewAuthFromAuthClient(pb.NewAuthClient(m.conn), nil)
	leases := pb.NewLeaseClient(m.conn)
	must := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	denied := func(_ any, err error) {
		t.Helper()
		m.wantErr("the request", err, rpctypes.ErrPermissionDenied)
	}

	must(auth.RoleAdd(m.root, "reader"))
	must(auth.RoleGrantPermission(m.root, "reader", "bob/", "bob0", clientv3.PermissionType(clientv3.PermRead)))
	must(auth.RoleGrantPermission(m.root, "reader", "ann0", "ann1", clientv3.PermissionType(clientv3.PermRead)))
	must(auth.UserAdd(m.root, "reader", "secret"))
	must(auth.UserGrantRole(m.root, "reader", "reader"))
	must(auth.UserGrantRole(m.root, "ann", "reader"))

	bobs, err := leases.LeaseGrant(m.root, &pb.LeaseGrantRequest{TTL: 300})
	require.NoError(t, err)
	must(m.kv().Put(m.root, "bob/a", "v", clientv3.WithLease(clientv3.LeaseID(bobs.ID))))
	for i := range 20 { // a lease lists its keys in random order, and a right to most of them is not enough
		must(m.kv().Put(m.root, fmt.Sprint("ann/", i), "v", clientv3.WithLease(clientv3.LeaseID(bobs.ID))))
	}
	renewal := &pb.LeaseKeepAliveRequest{ID: bobs.ID}

	maintenance := pb.NewMaintenanceClient(m.conn)
	reader := m.logIn("reader")
	large := clientv3.Compare(clientv3.Value("bob/a"), "=", strings.Repeat("x", 1400<<10))
	empty := clientv3.OpTxn(nil, nil, nil)
	nestedGet := func(key string, opts ...clientv3.OpOption) clientv3.Op {
		return clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpGet(key, opts...)}, nil)
	}

	before := m.raftIndex()
	for _, user := range []context.Context{reader, m.ann} { // ann may write, but not these keys
		denied(m.kv().Txn(user).If(large).Then(empty).Commit())
		denied(m.kv().Txn(user).Else(clientv3.OpTxn([]clientv3.Cmp{large}, nil, nil)).Commit())
		denied(m.kv().Txn(user).Then(empty).Commit())
		denied(m.kv().Txn(user).Then(nestedGet("bob/a")).Commit())
		denied(m.kv().Txn(user).Then(nestedGet("ann/a", clientv3.WithRange("ann1"))).Commit()) // ann may only read the range's end
		denied(leases.LeaseRevoke(user, &pb.LeaseRevokeRequest{ID: bobs.ID}))
		denied(nil, m.conn.Invoke(user, pb.Lease_LeaseKeepAlive_FullMethodName, renewal, &pb.LeaseKeepAliveResponse{}))
		denied(auth.UserGet(user, "root"))
		denied(auth.RoleGet(user, "root"))
		must(m.kv().Txn(user).If(large).Else(clientv3.OpGet("bob/a")).Commit())
		must(m.kv().Txn(user).Commit())
		must(auth.RoleGet(user, "reader"))
		must(maintenance.Alarm(user, &pb.AlarmRequest{}))
	}

	must(auth.UserGet(reader, "reader"))
	for _, method := range methods() {
		ctx, cancel := context.WithTimeout(reader, 200*time.Millisecond) // a stream may wait for more
		_ = m.conn.Invoke(ctx, method, &emptypb.Empty{}, &emptypb.Empty{})
		cancel()
	}

	must(m.kv().Txn(m.ann).Then(nestedGet("ann/a")).Commit())
	if grown := m.raftIndex() - before; grown != 1 {
		t.Errorf("the Raft log has grown by %d entries, want only ann's nested read of her own key", grown)
	}

	must(maintenance.Alarm(m.root, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: pb.AlarmType_NOSPACE}))
	for only, want := range map[pb.AlarmType]int{pb.AlarmType_NONE: 1, pb.AlarmType_NOSPACE: 1, pb.AlarmType_CORRUPT: 0} {
		if got, err := maintenance.Alarm(reader, &pb.AlarmRequest{Alarm: only}); err != nil || len(got.Alarms) != want {
			t.Errorf("alarms of type %v: got %v, %v, want %d", only, got, err, want)
		}
	}
}

// A lease takes space in the store, and is of no use to a user who cannot attach a key to it.
func TestLeasesNeedAWritePermission(t *testing.T) {
	m := startMember(t).withUsers()
	auth := clientv3.NewAuthFromAuthClient(pb.NewAuthClient(m.conn), nil)
	leases := pb.NewLeaseClient(m.conn)

	// Ann's first role, and the first permission of her second role, allow no writes.
	require.Must(auth.RoleAdd(m.root, "all"))(t)
	require.Must(auth.UserGrantRole(m.root, "ann", "all"))(t)
	require.Must(auth.RoleGrantPermission(m.root, "ann", "all/", "all0", clientv3.PermissionType(clientv3.PermRead)))(t)

	for _, step := range []struct {
		access authpb.Permission_Type
		want   error
	}{
		{authpb.Permission_READWRITE, nil},
		{authpb.Permission_READ, rpctypes.ErrPermissionDenied},
		{authpb.Permission_WRITE, nil},
	} {
		_, err := auth.RoleGrantPermission(m.root, "ann", "ann/", "ann0", clientv3.PermissionType(step.access))
		require.NoError(t, err)
		_, err = leases.LeaseGrant(m.ann, &pb.LeaseGrantRequest{TTL: 60})
		m.wantErr(fmt.Sprintf("a lease for a user with %v access", step.access), err, step.want)
	}

	_, err := leases.LeaseGrant(m.root, &pb.LeaseGrantRequest{TTL: 60})
	m.wantErr("a lease for root, whose role lists no permissions", err, nil)
}

// A member may be asked before it has applied the login or the grant that allows the request.
func TestRightsCountAtOnceOnEveryMember(t *testing.T) {
	c := clustertest.Start(t, 3)
	leader := c.Leader(t.Context())
	m := connect(t, c.Endpoint(leader)).withUsers()
	follower := connect(t, c.Endpoint((leader+1)%3))

	for i := range 50 {
		key := fmt.Sprint("new/", i)
		permission := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(key)}
		_, err := pb.NewAuthClient(m.conn).RoleGrantPermission(m.root, &pb.AuthRoleGrantPermissionRequest{Name: "ann", Perm: permission})
		require.NoError(t, err)
		_, err = follower.kv().Put(m.ann, key, "v")
		m.wantErr("a put after a grant", err, nil)

		_, err = follower.kv().Put(m.logIn("ann"), key, "v")
		m.wantErr("a put after a login", err, nil)
	}
}

// A member without a leader tells users their own roles, and nobody else's.
func TestOwnRolesWithoutALeader(t *testing.T) {
	c := clustertest.Start(t, 3)
	m := connect(t, c.Endpoint(0)).withUsers()
	auth := clientv3.NewAuthFromAuthClient(pb.NewAuthClient(m.conn), nil)
	_, err := auth.RoleAdd(m.root, "other")
	require.NoError(t, err)

	c.Kill(1)
	c.Kill(2)
	ctx, cancel := context.WithTimeout(m.ann, time.Minute)
	defer cancel()
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the member has no leader", func() bool {
		status, err := pb.NewMaintenanceClient(m.conn).Status(ctx, &pb.StatusRequest{})
		return err == nil && status.Leader == 0
	})

	if user, err := auth.UserGet(ctx, "ann"); err != nil || len(user.Roles) != 1 {
		t.Errorf("got %v, %v, want ann's role", user, err)
	}
	if role, err := auth.RoleGet(ctx, "ann"); err != nil || len(role.Perm) != 1 {
		t.Errorf("got %v, %v, want the role's permission", role, err)
	}

	for what, ask := range map[string]func(context.Context) (any, error){
		"user": func(ctx context.Context) (any, error) { return auth.UserGet(ctx, "root") },
		"role": func(ctx context.Context) (any, error) { return auth.RoleGet(ctx, "other") },
	} {
		brief, cancel := context.WithTimeout(ctx, time.Second)
		if got, err := ask(brief); err == nil {
			t.Errorf("another %s: got %v, want an error", what, got)
		}
		cancel()
	}
}

func TestLeaseIDsCannotBeTakenFirst(t *testing.T) {
	leases := pb.NewLeaseClient(startMember(t).conn)
	last, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 60})
	require.NoError(t, err)

	const taken = 50
	for i := range int64(taken) { // etcd would count up by one for each of these, too
		_, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: last.ID + taken + i, TTL: 60})
		require.NoError(t, err)
	}

	for range taken {
		_, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 60})
		require.NoError(t, err)
	}
}
