//go:build long

package cluster_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
)

// In a cluster with users, only an administrator can add a member. The error for
// others says so, and nothing is left behind.
func TestJoinAsUser(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	enableUsers(t, c.Client(t))
	cfg := joinerConfig(t, "new")
	way := via(c)

	for _, user := range []string{"", "service"} {
		way.Username, way.Password = user, "secret"
		_, err := cluster.Join(t.Context(), cfg, way)
		if err == nil || !strings.Contains(err.Error(), "an administrator") || !strings.Contains(err.Error(), "--user") {
			t.Fatalf("join as %q: got %v, want to read which rights it takes", user, err)
		}
	}

	way.Username, way.Password = "root", "wrong"
	if _, err := cluster.Join(t.Context(), cfg, way); err == nil || !strings.Contains(err.Error(), "authentication failed") {
		t.Fatalf("join with a wrong password: got %v", err)
	}

	way.Password = "secret"
	m, err := cluster.Join(t.Context(), cfg, way)
	if err != nil {
		t.Fatalf("join as root: %v", err)
	}
	defer closeMember(t, m)

	root, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Username: "root", Password: "secret", Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	list, err := root.MemberList(t.Context())
	if err != nil || len(list.Members) != 2 {
		t.Errorf("members %v, %v; want 2", list, err)
	}
}

func enableUsers(t *testing.T, etcd *clientv3.Client) {
	t.Helper()
	for _, user := range []string{"root", "service"} {
		if _, err := etcd.UserAdd(t.Context(), user, "secret"); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := etcd.UserGrantRole(t.Context(), "root", "root"); err != nil {
		t.Fatal(err)
	}
	if _, err := etcd.AuthEnable(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// With TLS on both sides, a member joins with its certificates for clients and for peers;
// without them, it is refused. It joins through a follower, as a user: only the leader
// can promote it, and etcd's followers forward the request without the client's
// certificate.
func TestJoinThroughFollower(t *testing.T) {
	t.Parallel()
	files, dir := certificates(t)
	c := clustertest.StartConfig(t, clustertest.Config{
		Members: 2,
		Edit:    func(_ int, cfg *cluster.Config) { cfg.ClientTLS, cfg.PeerTLS = files, peerFiles(dir) },
	})

	way := cluster.Via{TLS: clientTLS(t, dir, true)}
	etcd := newTLSEtcd(t, c, way.TLS)
	if _, err := etcd.UserAddWithOptions(t.Context(), certificateUser, "", &clientv3.UserAddOptions{NoPassword: true}); err != nil {
		t.Fatal(err)
	}
	if _, err := etcd.UserGrantRole(t.Context(), certificateUser, "root"); err != nil {
		t.Fatal(err)
	}
	enableUsers(t, etcd)

	way.Endpoints = []string{c.Endpoint(1 - c.Leader(t.Context()))}
	cfg := joinerConfig(t, "new")
	cfg.ClientTLS, cfg.PeerTLS, cfg.AdvertisePeer = files, peerFiles(dir), nil
	cfg.StartTimeout = 2 * time.Second

	bare := way
	bare.TLS = clientTLS(t, dir, false)
	if m, err := cluster.Join(t.Context(), cfg, bare); err == nil {
		closeMember(t, m)
		t.Fatal("join without a client certificate: got no error")
	}

	cfg.StartTimeout = time.Minute
	m, err := cluster.Join(t.Context(), cfg, way)
	if err != nil {
		t.Fatalf("join through a follower: %v", err)
	}
	closeMember(t, m)
}

// A member has lost its directory. Until the member is replaced, its old command is refused
// with an empty directory; afterwards, the same command starts the replacement. So a
// container that is always started with the same arguments comes back. That also works
// with users, because the member signs its logins with the key that all members have.
func TestReplacedByItsOldCommand(t *testing.T) {
	t.Parallel()
	_, dir := certificates(t)
	c := clustertest.StartConfig(t, clustertest.Config{
		Edit: func(_ int, cfg *cluster.Config) { cfg.AuthTokens.KeyFile = dir("jwt.key") },
	})
	enableUsers(t, c.Client(t))
	root, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints()[:2], Username: "root", Password: "secret", Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()

	lost := c.Members[2].ID()
	c.Kill(2)
	cfg := c.Config(2)
	cfg.DataDir = t.TempDir()
	if err := mustFailStart(t, t.Context(), cfg); !errors.Is(err, cluster.ErrReplace) {
		t.Errorf("before it is replaced: %v, want ErrReplace", err)
	}

	operator := admin.New(admin.Config{Etcd: root})
	if _, err := operator.Remove(t.Context(), lost); err != nil {
		t.Fatal(err)
	}
	if _, _, err := operator.AddLearner(t.Context(), []string{"http://" + cfg.ListenPeer[0]}); err != nil {
		t.Fatal(err)
	}

	m := startMember(t, cfg)
	list, err := operator.Members(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if me, _ := list.Named(cfg.Name); me.ID != m.ID() || me.Learner || len(list.Members) != 3 {
		t.Errorf("members %v, want %s to vote again", list.Members, cfg.Name)
	}

	closeMember(t, m)
	closeMember(t, startMember(t, cfg)) // without any request to the cluster
}
