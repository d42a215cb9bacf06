//go:build release && linux

package interop

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/snapshot"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/tools"
)

// The current etcdctl, the oldest series that the client supports, and the last release that it refuses.
var (
	etcdctl    = tools.Program{Package: "go.etcd.io/etcd/etcdctl/v3", Module: "go.etcd.io/etcd/etcdctl/v3@v" + version.Version}
	etcd35     = tools.Program{Package: "go.etcd.io/etcd/server/v3", Module: "go.etcd.io/etcd/server/v3@v3.5.35"}
	etcdutl35  = tools.Program{Package: "go.etcd.io/etcd/etcdutl/v3", Module: "go.etcd.io/etcd/etcdutl/v3@v3.5.35"}
	etcdTooOld = tools.Program{Package: "go.etcd.io/etcd/server/v3", Module: "go.etcd.io/etcd/server/v3@v3.5.13"}
)

func TestOldestEtcd(t *testing.T) {
	t.Run("users", func(t *testing.T) { testUsers(t, startEtcd35(t)) })
	t.Run("namespace", func(t *testing.T) { testEtcdNamespace(t, startEtcd35(t)) })
}

func TestTooOldEtcd(t *testing.T) {
	s := startEtcd(t, etcdTooOld, filepath.Join(t.TempDir(), "data"))
	etcd := enableUsers(t, s)
	const refusal = "its version is 3.5.13, and fencelock needs 3.5.14 or later"

	_, port, _ := strings.Cut(s.endpoint, ":")
	for _, endpoints := range [][]string{{s.endpoint}, {s.endpoint, "localhost:" + port}} {
		c := newClient(t, client.Config{Endpoints: endpoints, Username: clerk, Password: clerk})
		_, err := c.Lock(stepContext(t), "orders/1")
		if err == nil || !strings.Contains(err.Error(), refusal) || errors.Is(err, client.ErrUnavailable) {
			t.Errorf("Lock at %v: got %v, want a refusal with %q", endpoints, err, refusal)
		}
		must(t, "peek", errOf(c.Peek(stepContext(t), "orders/1", "k")))
	}

	hold := exec.CommandContext(stepContext(t), binary, "acquire", "orders/1", "--ttl=1h", "--reason=test", "--endpoints="+s.endpoint)
	hold.Env = append(hold.Environ(), "FENCELOCK_CLIENT_USER="+clerk, "FENCELOCK_CLIENT_PASSWORD="+clerk)
	if out, err := hold.CombinedOutput(); err == nil || !strings.Contains(string(out), refusal) {
		t.Errorf("fencelock acquire: got %v and %q, want a refusal with %q", err, out, refusal)
	}

	leases, err := etcd.Leases(stepContext(t))
	must(t, "list leases", err)
	if len(leases.Leases) > 0 {
		t.Errorf("the refused clients have left %d leases, want none", len(leases.Leases))
	}
}

// After the restore that plain-etcd.md describes, tokens are higher than those issued after the snapshot, and records are kept.
func TestRestoreOfAPlainEtcd(t *testing.T) {
	page := docpage.Parse(require.File(t, plainEtcdPage))
	restore := page.Blocks(t, "Keep tokens from going backward", 1)[0]
	for _, block := range page.Unused() {
		t.Errorf("no test runs this block:\n%s", block)
	}

	dir := t.TempDir()
	etcdutl, err := etcdutl35.Build()
	must(t, "build etcdutl", err)
	must(t, "link etcdutl", os.Symlink(etcdutl, filepath.Join(dir, "etcdutl")))

	before := startEtcd35(t)
	c := before.newClient(t, "")
	first := mustLock(t, c, "orders/1")
	must(t, "put", errOf(first.KV().Put(stepContext(t), "k", []byte("saved"))))
	mustUnlock(t, first)

	config := clientv3.Config{Endpoints: []string{before.endpoint}, Logger: zap.NewNop()}
	must(t, "save a snapshot", errOf(snapshot.SaveWithVersion(stepContext(t), zap.NewNop(), config, filepath.Join(dir, "snapshot.db"))))
	var last fencing.Token
	for range 10 {
		l := mustLock(t, c, "orders/1")
		last = l.Token()
		mustUnlock(t, l)
	}

	shell := exec.CommandContext(stepContext(t), "sh", "-ec", restore)
	shell.Dir = dir
	shell.Env = append(shell.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))
	if out, err := shell.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", restore, err, out)
	}

	after := startEtcd(t, etcd35, filepath.Join(dir, "restored.etcd"))
	next := mustLock(t, after.newClient(t, ""), "orders/1")
	if next.Token() <= last {
		t.Errorf("got the token %v after the restore, want more than %v", next.Token(), last)
	}
	if record, err := next.KV().Get(stepContext(t), "k"); err != nil || string(record.Value) != "saved" {
		t.Errorf("got the record %q and %v, want the one in the snapshot", record.Value, err)
	}
}

// startEtcd35 starts the oldest supported series of etcd.
func startEtcd35(t *testing.T) server {
	t.Helper()
	return startEtcd(t, etcd35, filepath.Join(t.TempDir(), "data"))
}

const plainEtcdPage = "../../../docs/operations/plain-etcd.md"

// startEtcd starts a plain etcd, with short timings and the compaction that plain-etcd.md requires.
func startEtcd(t *testing.T, etcd tools.Program, dir string) server {
	t.Helper()
	path, err := etcd.Build()
	must(t, "build "+etcd.Module, err)

	compaction := regexp.MustCompile(`--auto-compaction-[a-z]+=\w+`).FindAllString(require.File(t, plainEtcdPage), -1)
	if len(compaction) == 0 {
		t.Fatalf("%s has no flags for compaction", plainEtcdPage)
	}

	client, peer := freeAddress(t), "http://"+freeAddress(t)
	cmd := exec.Command(path, append(compaction, "--data-dir="+dir, "--unsafe-no-fsync", "--bcrypt-cost=4",
		"--heartbeat-interval=20", "--election-timeout=200",
		"--listen-client-urls=http://"+client, "--advertise-client-urls=http://"+client, "--listen-peer-urls="+peer,
		"--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer)...)
	return startServer(t, cmd, client)
}
