package leases_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/nameserver"
	"github.com/fencelock/fencelock/internal/test/require"
)

// startNamed starts members that know each other by name. Their certificates have only those names, and no address.
func startNamed(t *testing.T, names *nameserver.Server, members int) *clustertest.Cluster {
	var hosts []string
	for i := range members {
		hosts = append(hosts, fmt.Sprintf("m%d.test", i))
		names.Set(hosts[i], "127.0.0.1")
	}
	dir := t.TempDir()
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: hosts}))(t)

	return clustertest.StartConfig(t, clustertest.Config{
		Members: members,
		Edit: func(i int, cfg *cluster.Config) {
			cfg.InitialCluster[cfg.Name] = []string{strings.Replace(cfg.ListenPeer[0], "127.0.0.1", hosts[i], 1)}
			own := filepath.Join(dir, hosts[i]+"-peer")
			cfg.PeerTLS = cluster.TLS{CertFile: own + ".pem", KeyFile: own + ".key", CAFile: filepath.Join(dir, "peer-ca.pem")}
		},
	})
}

// No follower has a connection for renewals to the next leader, and it cannot look that up.
func TestFollowersReachANewLeaderWithoutTheNameServer(t *testing.T) {
	for name, mode := range map[string]nameserver.Mode{"fails": nameserver.Fail, "hangs": nameserver.Hang} {
		t.Run(name, func(t *testing.T) {
			names := nameserver.Start(t)
			c := startNamed(t, names, 3)
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			leader := c.Leader(ctx)
			session := require.Must(c.MemberClient(t, leader).Grant(ctx, 200))(t)

			names.SetMode(mode)
			c.Kill(leader)
			c.Leader(ctx)
			for _, i := range []int{(leader + 1) % 3, (leader + 2) % 3} {
				survivor := c.MemberClient(t, i)
				require.Must(survivor.KeepAliveOnce(ctx, session.ID))(t)
				if state := require.Must(survivor.TimeToLive(ctx, session.ID, clientv3.WithAttachedKeys()))(t); state.TTL <= 0 {
					t.Errorf("member %d: got %d s left, want more", i, state.TTL)
				}
			}
		})
	}
}
