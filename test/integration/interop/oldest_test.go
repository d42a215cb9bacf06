//go:build release && linux

package interop

import (
	"os/exec"
	"path/filepath"
	"testing"

	"go.etcd.io/etcd/api/v3/version"

	"github.com/fencelock/fencelock/test/internal/tools"
)

// The current etcdctl, and the oldest server that the client supports.
var (
	etcdctl = tools.Program{Package: "go.etcd.io/etcd/etcdctl/v3", Module: "go.etcd.io/etcd/etcdctl/v3@v" + version.Version}
	etcd35  = tools.Program{Package: "go.etcd.io/etcd/server/v3", Module: "go.etcd.io/etcd/server/v3@v3.5.35"}
)

func TestOldestEtcd(t *testing.T) {
	t.Run("users", func(t *testing.T) { testUsers(t, startEtcd35(t)) })
	t.Run("namespace", func(t *testing.T) { testEtcdNamespace(t, startEtcd35(t)) })
}

// startEtcd35 starts the oldest supported etcd, with the timings of onMember.
func startEtcd35(t *testing.T) server {
	t.Helper()
	path, err := etcd35.Build()
	must(t, "build etcd 3.5", err)

	client, peer, dir := freeAddress(t), "http://"+freeAddress(t), filepath.Join(t.TempDir(), "data")
	cmd := exec.Command(path, "--data-dir="+dir, "--unsafe-no-fsync", "--bcrypt-cost=4",
		"--heartbeat-interval=20", "--election-timeout=200",
		"--listen-client-urls=http://"+client, "--advertise-client-urls=http://"+client, "--listen-peer-urls="+peer,
		"--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer)
	return startServer(t, cmd, client)
}
