package node

import (
	"testing"

	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/test/require"
)

// A removed member can stop before Start has adjusted its leases. That must not end the process with a panic.
func TestLeasesOfAServerThatHasStopped(t *testing.T) {
	cfg := embed.NewConfig()
	cfg.Dir = t.TempDir()
	cfg.UnsafeNoFsync = true
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.ListenClientUrls = nil
	cfg.ListenPeerUrls = nil
	etcd := require.Must(embed.StartEtcd(cfg))(t)
	<-etcd.Server.ReadyNotify()
	etcd.Close()

	n := &Node{Server: etcd.Server}
	n.keepGrantedTTLs()
	n.speedUpLeases()
}
