//go:build release

package robustness

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// root is the top of the source tree.
const root = "../../.."

// build compiles fencelock. overlay is a file for "go build -overlay", or empty.
func build(t *testing.T, overlay string) (binary string) {
	t.Helper()
	binary = filepath.Join(t.TempDir(), "fencelock")
	cmd := exec.CommandContext(t.Context(), "go", "build", "-overlay="+overlay, "-ldflags=-s -w", "-o", binary, "./cmd/fencelock")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build fencelock: %v\n%s", err, out)
	}
	return binary
}

// member is one "fencelock server" process.
type member struct {
	process  *servers.Server
	name     string
	endpoint string // for clients
	dataDir  string
}

// cluster is three members, and a client that only asks for their status. That client's requests are not part of the history.
type cluster struct {
	members []*member
	etcd    *clientv3.Client
}

// startCluster returns when all members are ready. They are killed when the test ends.
func startCluster(t *testing.T, binary string) *cluster {
	t.Helper()
	address := func() string {
		p, err := port.Free()
		require.NoError(t, err)
		return fmt.Sprintf("127.0.0.1:%d", p)
	}

	c := &cluster{}
	peers := []string{address(), address(), address()}
	for i := range peers {
		dataDir := filepath.Join(t.TempDir(), "data")
		c.members = append(c.members, &member{name: fmt.Sprintf("m%d", i+1), endpoint: address(), dataDir: dataDir})
	}

	var starting errgroup.Group
	for i, m := range c.members {
		starting.Go(func() (err error) {
			args := []string{"--peers", strings.Join(peers, ","), "--name", peers[i],
				"--listen-client", m.endpoint, "--retention", "1h", "--token-floor", "1"}
			m.process, err = servers.RunMemberAt(servers.Place{Folder: filepath.Dir(m.dataDir), Args: args}, binary)
			if err == nil {
				t.Cleanup(m.process.Remove)
			}
			return err
		})
	}
	require.NoError(t, starting.Wait())

	var err error
	c.etcd, err = clientv3.New(clientv3.Config{Endpoints: c.forEtcd().EndpointsGRPC(), Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.etcd.Close() })
	return c
}

// forEtcd returns the cluster in the form that etcd's traffic and hash check expect. Both use only its endpoints.
func (c *cluster) forEtcd() *e2e.EtcdProcessCluster {
	var processes []e2e.EtcdProcess
	for _, m := range c.members {
		processes = append(processes, etcdProcess{endpoint: m.endpoint})
	}
	return &e2e.EtcdProcessCluster{Procs: processes}
}

type etcdProcess struct {
	e2e.EtcdProcess // nil
	endpoint        string
}

func (p etcdProcess) EndpointsGRPC() []string { return []string{p.endpoint} }

// status asks one member, which may be paused or dead.
func (c *cluster) status(ctx context.Context, m *member) (*clientv3.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return c.etcd.Status(ctx, m.endpoint)
}

// view is the state of some members that have a leader among them.
type view struct {
	leader   *member
	term     uint64
	revision int64 // the highest revision that all of them have applied
	newest   int64 // the highest revision that one of them has applied
}

// advance waits until the members have a leader among them, and then until all have applied stepRevisions new revisions.
func (c *cluster) advance(ctx context.Context, members []*member) (v view, err error) {
	var want int64
	err = poll(ctx, func() error {
		if v, err = c.view(ctx, members); err != nil {
			return err
		}

		if want == 0 {
			want = v.newest + stepRevisions
		}
		if v.revision < want {
			return fmt.Errorf("got revision %d, want %d", v.revision, want)
		}
		return nil
	})
	return v, err
}

// view returns an error unless the members have one leader among them.
func (c *cluster) view(ctx context.Context, members []*member) (v view, err error) {
	for i, m := range members {
		s, err := c.status(ctx, m)
		switch {
		case err != nil:
			return v, fmt.Errorf("status of %s: %w", m.name, err)
		case i == 0:
			v = view{term: s.RaftTerm, revision: s.Header.Revision}
		case s.RaftTerm != v.term:
			return v, fmt.Errorf("%s is in term %d, and %s in term %d", m.name, s.RaftTerm, members[0].name, v.term)
		}

		v.revision = min(v.revision, s.Header.Revision)
		v.newest = max(v.newest, s.Header.Revision)
		if s.Leader == s.Header.MemberId {
			v.leader = m
		}
	}

	if v.leader == nil {
		return v, errors.New("no leader")
	}
	return v, nil
}

// poll calls try until it succeeds. If ctx ends first, the error includes the last failure from before ctx ended.
func poll(ctx context.Context, try func() error) error {
	var last error
	for tick := time.Tick(100 * time.Millisecond); ; <-tick {
		err := try()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return errors.Join(ctx.Err(), last)
		}
		last = err
	}
}
