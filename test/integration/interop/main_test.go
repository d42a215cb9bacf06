//go:build system && linux

// Package interop tests fencelock's client alongside etcd's own locks, as shipped:
// concurrency.Mutex, the v3lock service, and etcdctl. It also tests the client on the
// oldest supported etcd server, on one that is too old, and as an etcd user with few permissions.
//
// etcd's tools and the old servers take minutes to build, so only "make test-release" uses them.
package interop

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// binary is the path of the fencelock that TestMain has built.
var binary string

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "4") // they wait most of the time
	flag.Parse()

	dir, err := os.MkdirTemp("", "fencelock-test-binary-")
	if err != nil {
		log.Fatal(err)
	}
	exit := func(code int) {
		_ = os.RemoveAll(dir)
		os.Exit(code)
	}

	if binary, err = world.Build(context.Background(), dir, "", world.Program); err != nil {
		log.Print(err)
		exit(1)
	}
	goleak.VerifyTestMain(m, goleak.Cleanup(exit))
}

const (
	pollInterval = 5 * time.Millisecond

	// waitWindow is how long to watch a contender that must not get a lock. etcd's own recipe
	// takes up to 100 ms to get an available one.
	waitWindow = 300 * time.Millisecond
)

type server struct{ endpoint string }

// onMember runs a test with a fencelock server.
func onMember(t *testing.T, test func(*testing.T, server)) {
	t.Run("fencelock", func(t *testing.T) {
		client, peer, dir := freeAddress(t), freeAddress(t), filepath.Join(t.TempDir(), "data")
		cmd := exec.Command(binary, "server", "--data-dir="+dir, "--listen-client="+client, "--listen-peer="+peer,
			"--listen-metrics=off", "--listen-http=off")
		test(t, startServer(t, cmd, client))
	})
}

// startServer runs a server until the test ends, and waits until it answers at its client address.
func startServer(t *testing.T, cmd *exec.Cmd, client string) server {
	t.Helper()
	startProcess(t, cmd)

	s := server{client}
	etcd := s.newEtcd(t, "")
	require.Eventually(t, require.Timeout, pollInterval, "the server is ready", func() bool {
		return errOf(etcd.Get(stepContext(t), "k")) == nil
	})
	return s
}

func freeAddress(t *testing.T) string {
	t.Helper()
	free, err := port.Free()
	require.NoError(t, err)
	return fmt.Sprint("127.0.0.1:", free)
}

// startProcess starts a process that ends with the test.
func startProcess(t *testing.T, cmd *exec.Cmd) *world.Process {
	t.Helper()
	p, err := world.Launch(&world.Host{}, cmd)
	must(t, "start "+cmd.Path, err)
	t.Cleanup(func() {
		_ = p.Kill()
		if t.Failed() {
			t.Logf("%s, at last:\n%s", cmd, p.Text())
		}
	})
	return p
}

// newEtcd returns a plain etcd client. Unless user is empty, it logs in, with the user's name as the password.
func (s server) newEtcd(t *testing.T, user string) *clientv3.Client {
	t.Helper()
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{s.endpoint},
		Username:    user,
		Password:    user,
		DialTimeout: require.Timeout,
		Logger:      zap.NewNop(),
	})
	must(t, "new etcd client", err)
	t.Cleanup(func() { _ = etcd.Close() })
	return etcd
}

// newClient returns a fencelock client for the endpoint and the user, if any.
func (s server) newClient(t *testing.T, user string) *client.Client {
	t.Helper()
	return newClient(t, client.Config{Endpoints: []string{s.endpoint}, Username: user, Password: user})
}

func newClient(t *testing.T, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.New(cfg)
	must(t, "new client", err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// stepContext returns a context that bounds one step of a test.
func stepContext(t *testing.T) context.Context {
	t.Helper()
	cause := fmt.Errorf("the test waited %v in vain", require.Timeout)
	ctx, cancel := context.WithTimeoutCause(context.Background(), require.Timeout, cause)
	t.Cleanup(cancel)
	return ctx
}

func receive[T any](t *testing.T, from <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-from:
	case <-stepContext(t).Done():
		t.Fatalf("nothing came within %v", require.Timeout)
	}
	return v
}

func must(t *testing.T, what string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got error %v, want one that is %q", what, got, want)
	}
}

var errOf = require.ErrOf

func mustLock(t *testing.T, c *client.Client, name string) *client.Lock {
	t.Helper()
	l, err := c.Lock(stepContext(t), name)
	must(t, "lock "+name, err)
	return l
}

// goLock waits for a lock in a goroutine. It sends nil on error.
func goLock(c *client.Client, name string) <-chan *client.Lock {
	got := make(chan *client.Lock, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), require.Timeout)
		defer cancel()
		l, _ := c.Lock(ctx, name)
		got <- l
	}()
	return got
}

func mustUnlock(t *testing.T, l interface{ Unlock(context.Context) error }) {
	t.Helper()
	must(t, "unlock", l.Unlock(context.Background()))
}

// queueOf returns the prefix that etcd's own recipe uses for a fencelock lock.
func queueOf(name string) string { return "fencelock/lock/" + name + "/@" }

func claimsOf(t *testing.T, etcd *clientv3.Client, name string) []*mvccpb.KeyValue {
	t.Helper()
	resp, err := etcd.Get(stepContext(t), queueOf(name)+"/", clientv3.WithPrefix(),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	must(t, "read the queue of "+name, err)
	return resp.Kvs
}

func awaitQueue(t *testing.T, etcd *clientv3.Client, name string, n int) {
	t.Helper()
	require.Eventually(t, require.Timeout, pollInterval, fmt.Sprintf("%s has %d claims", name, n), func() bool {
		return len(claimsOf(t, etcd, name)) == n
	})
}
