package admission_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

// forBothTokens runs a test on a member with users and simple tokens, and on one that signs them.
func forBothTokens(t *testing.T, test func(*testing.T, *member)) {
	dir := t.TempDir()
	_, err := certs.Create(certs.Config{Dir: dir, JWT: true})
	require.NoError(t, err)

	for name, key := range map[string]string{"simple": "", "signed": filepath.Join(dir, "jwt.key")} {
		t.Run(name, func(t *testing.T) {
			c := clustertest.StartConfig(t, clustertest.Config{
				Members: 1, Heartbeat: 20 * time.Millisecond, Election: time.Second,
				Edit: func(_ int, cfg *cluster.Config) { cfg.AuthTokens.KeyFile = key },
			})
			test(t, connect(t, c.Endpoint(0)).withUsers())
		})
	}
}

// watch returns a stream with a watch of one key, which the member has confirmed.
func (m *member) watch(t *testing.T, login context.Context, key string) pb.Watch_WatchClient {
	t.Helper()
	watch, err := pb.NewWatchClient(m.conn).Watch(login)
	require.NoError(t, err)

	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}
	_ = watch.Send(&pb.WatchRequest{RequestUnion: create}) // Recv has the error
	if resp, err := watch.Recv(); err != nil || resp.Canceled {
		t.Fatalf("watch %s: got %v and %v, want it created", key, resp, err)
	}
	return watch
}

func wantEnded(t *testing.T, what string, watch pb.Watch_WatchClient) {
	t.Helper()
	if resp, err := watch.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("%s: got %v and %v, want it ended", what, resp, err)
	}
}

func TestLoginEndsWithItsPassword(t *testing.T) {
	forBothTokens(t, func(t *testing.T, m *member) {
		auth := pb.NewAuthClient(m.conn)
		thief := m.logIn("root")
		watch := m.watch(t, thief, "ann/k")

		_, err := auth.UserChangePassword(m.root, &pb.AuthUserChangePasswordRequest{Name: "root", Password: "new"})
		require.NoError(t, err)
		_, err = auth.UserChangePassword(thief, &pb.AuthUserChangePasswordRequest{Name: "root", Password: "mine"})
		m.wantErr("set the password with the old login", err, rpctypes.ErrInvalidAuthToken)
		_, err = pb.NewLeaseClient(m.conn).LeaseGrant(thief, &pb.LeaseGrantRequest{TTL: 60})
		m.wantErr("grant a lease with the old login", err, rpctypes.ErrInvalidAuthToken)
		_, err = auth.Authenticate(thief, &pb.AuthenticateRequest{Name: "root", Password: "secret"})
		m.wantErr("log in with the old password", err, rpctypes.ErrAuthFailed)
		_, err = auth.Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "root", Password: "new"})
		m.wantErr("log in with the new password", err, nil)

		_, err = m.kv().Put(m.ann, "ann/k", "v")
		m.wantErr("write as another user", err, nil)
		wantEnded(t, "the watch of the old login", watch)
	})
}

// A login and its streams survive changes to the user's rights, and are subject to the new rights.
func TestLoginOutlastsAGrant(t *testing.T) {
	forBothTokens(t, func(t *testing.T, m *member) {
		auth, leases := pb.NewAuthClient(m.conn), pb.NewLeaseClient(m.conn)
		lease, err := leases.LeaseGrant(m.ann, &pb.LeaseGrantRequest{TTL: 60})
		require.NoError(t, err)
		_, err = pb.NewKVClient(m.conn).Put(m.ann, &pb.PutRequest{Key: []byte("ann/k"), Lease: lease.ID})
		require.NoError(t, err)

		renewals, err := leases.LeaseKeepAlive(m.ann)
		require.NoError(t, err)
		renew := func() error {
			_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}) // Recv has the error
			_, err := renewals.Recv()
			return err
		}
		require.NoError(t, renew())
		watch := m.watch(t, m.ann, "ann/other")

		_, err = auth.RoleAdd(m.root, &pb.AuthRoleAddRequest{Name: "another"})
		require.NoError(t, err)
		m.wantErr("renew after a change of the roles", renew(), nil)
		_, err = m.kv().Put(m.ann, "ann/other", "v")
		m.wantErr("write after a change of the roles", err, nil)
		_, err = watch.Recv()
		m.wantErr("watch after a change of the roles", err, nil)

		_, err = auth.UserRevokeRole(m.root, &pb.AuthUserRevokeRoleRequest{Name: "ann", Role: "ann"})
		require.NoError(t, err)
		m.wantErr("renew without the role", renew(), rpctypes.ErrPermissionDenied)
		_, err = m.kv().Put(m.ann, "ann/other", "v")
		m.wantErr("write without the role", err, rpctypes.ErrPermissionDenied)
		_, err = m.kv().Put(m.root, "ann/other", "secret")
		require.NoError(t, err)
		wantEnded(t, "the watch without the role", watch)
	})
}

// One response carries two events, and the watcher has lost the right only to the second.
func TestWatchEndsWithAPartOfItsRight(t *testing.T) {
	m := startMember(t).withUsers()
	watch := require.Must(pb.NewWatchClient(m.conn).Watch(m.ann))(t)
	create := &pb.WatchCreateRequest{Key: []byte("ann/"), RangeEnd: []byte("ann0")}
	require.NoError(t, watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	require.Must(watch.Recv())(t)

	auth := clientv3.NewAuthFromAuthClient(pb.NewAuthClient(m.conn), nil)
	require.Must(auth.RoleGrantPermission(m.root, "ann", "ann/public", "", clientv3.PermissionType(clientv3.PermRead)))(t)
	require.Must(auth.RoleRevokePermission(m.root, "ann", "ann/", "ann0"))(t)
	require.Must(m.kv().Put(m.root, "ann/public", "v"))(t)
	m.wantErr("an event that she may still read", require.ErrOf(watch.Recv()), nil)

	require.Must(m.kv().Txn(m.root).Then(clientv3.OpPut("ann/public", "v"), clientv3.OpPut("ann/secret", "v")).Commit())(t)
	wantEnded(t, "the watch of both keys", watch)
}

func TestStreamsEndWithTheirRight(t *testing.T) {
	m := startMember(t).withUsers()
	for i := range 100 {
		_, err := m.kv().Put(m.ann, fmt.Sprint("ann/", i), strings.Repeat("x", 100<<10))
		require.NoError(t, err)
	}
	auth := pb.NewAuthClient(m.conn)
	_, err := auth.UserGrantRole(m.root, &pb.AuthUserGrantRoleRequest{User: "ann", Role: "root"})
	require.NoError(t, err)

	// With a fixed window, the member cannot send far ahead of the reader.
	slow, err := grpc.NewClient(m.conn.Target(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))
	require.NoError(t, err)
	defer slow.Close()

	endsWithout := func(role string, recv func() error) {
		t.Helper()
		require.NoError(t, recv())
		_, err := auth.UserRevokeRole(m.root, &pb.AuthUserRevokeRoleRequest{Name: "ann", Role: role})
		require.NoError(t, err)
		for err == nil {
			err = recv()
		}
		if status.Code(err) != codes.Unavailable {
			t.Errorf("a stream without the role %s: got %v, want it ended early", role, err)
		}
	}

	backup, err := pb.NewMaintenanceClient(slow).Snapshot(m.ann, &pb.SnapshotRequest{})
	require.NoError(t, err)
	endsWithout("root", func() error { return backup.RecvMsg(&pb.SnapshotResponse{}) })

	values, err := pb.NewKVClient(slow).RangeStream(m.ann, &pb.RangeRequest{Key: []byte("ann/"), RangeEnd: []byte("ann0")})
	require.NoError(t, err)
	endsWithout("ann", func() error { return values.RecvMsg(&pb.RangeStreamResponse{}) })
}

func TestUserWithoutAPasswordGetsNone(t *testing.T) {
	m := startMember(t).withUsers()
	auth := pb.NewAuthClient(m.conn)
	_, err := auth.UserAdd(m.root, &pb.AuthUserAddRequest{Name: "bob", Options: &authpb.UserAddOptions{NoPassword: true}})
	require.NoError(t, err)

	_, err = auth.UserChangePassword(m.root, &pb.AuthUserChangePasswordRequest{Name: "bob", Password: "new"})
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "add it again") {
		t.Errorf("got %v, want a refusal that names the cure", err)
	}
}

func TestWatchEndsWhenUsersAreEnabled(t *testing.T) {
	m := startMember(t)
	watch := m.watch(t, t.Context(), "k")

	m.withUsers()
	_, err := m.kv().Put(m.root, "k", "secret")
	require.NoError(t, err)
	wantEnded(t, "a stranger's watch", watch)
}

// etcd would refuse the requests that a change of the roles overtakes.
func TestGrantsDoNotFailRequests(t *testing.T) {
	forBothTokens(t, func(t *testing.T, m *member) {
		granting, stop := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		defer writers.Wait()
		defer stop()

		for range 8 {
			writers.Go(func() {
				for granting.Err() == nil {
					if _, err := m.kv().Put(m.ann, "ann/k", "v"); err != nil {
						t.Errorf("write during a change of the roles: got %v, want no error", err)
						return
					}
				}
			})
		}

		for i := range 20 {
			_, err := pb.NewAuthClient(m.conn).RoleAdd(m.root, &pb.AuthRoleAddRequest{Name: fmt.Sprint("another", i)})
			require.NoError(t, err)
		}
	})
}
