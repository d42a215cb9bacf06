package cluster_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
)

// refusalTimeout bounds a start that should fail without waiting. On a busy machine such a
// start can take seconds, whereas one that waits takes StartTimeout, a minute.
const refusalTimeout = 10 * time.Second

func TestPortInUse(t *testing.T) {
	for _, which := range []string{"client", "peer"} {
		t.Run(which, func(t *testing.T) {
			cfg := singleConfig(t)
			address := cfg.ListenClient[0]
			if which == "peer" {
				address = cfg.ListenPeer[0]
			}
			l, err := net.Listen("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()

			began := time.Now()
			err = mustFailStart(t, t.Context(), cfg)
			if !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), address) {
				t.Errorf("got %v, want EADDRINUSE and %s", err, address)
			}
			if flag := "--listen-" + which; !strings.Contains(err.Error(), flag) {
				t.Errorf("got %v, want it to name %s", err, flag)
			}
			if got := time.Since(began); got > refusalTimeout {
				t.Errorf("refused after %v, want at once", got)
			}

			_ = l.Close()
			startMember(t, cfg) // nothing was left behind
		})
	}
}

// The first of three members starts alone, and reports which members it is waiting for.
func TestPeersAbsent(t *testing.T) {
	t.Parallel()
	cfg := clustertest.Configs(t, clustertest.Config{})[0]
	// The timeout includes the four syncs that a new member makes before it dials.
	cfg.StartTimeout = 2 * time.Second

	for range 2 { // also after a restart; ports and directory are free again
		began := time.Now()
		err := mustFailStart(t, t.Context(), cfg)
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), cfg.InitialCluster["m2"][0]+" (dial") {
			t.Errorf("got %v, want DeadlineExceeded and %q", err, "not answered")
		}
		if got, want := time.Since(began), cfg.StartTimeout+closeTimeout; got > want {
			t.Errorf("gave up after %v, want less than %v", got, want)
		}
	}
}

// A member that is waiting for its peers keeps its directory locked.
func TestInUseWhileItWaits(t *testing.T) {
	t.Parallel()
	cfg := clustertest.Configs(t, clustertest.Config{Members: 2})[0]
	core, _ := observer.New(zap.InfoLevel)
	waits := make(chan struct{})
	cfg.Logger = zap.New(core, zap.Hooks(func(e zapcore.Entry) error {
		if strings.HasPrefix(e.Message, "waiting for the peers") {
			close(waits)
		}
		return nil
	}))

	ctx, cancel := context.WithCancel(t.Context())
	first := make(chan error)
	go func() {
		_, err := cluster.Start(ctx, cfg)
		first <- err
	}()
	<-waits

	second := cfg
	second.Logger = nil
	if err := mustFailStart(t, t.Context(), second); !errors.Is(err, cluster.ErrInUse) {
		t.Errorf("second start: got %v, want ErrInUse", err)
	}

	cancel()
	if err := <-first; !errors.Is(err, context.Canceled) {
		t.Errorf("first start: got %v, want Canceled", err)
	}
}

// Each of two members logs a warning when it knows that there are only two.
func TestTwoMembersWarn(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	edit := func(_ int, cfg *cluster.Config) { cfg.Logger = zap.New(core) }
	clustertest.StartConfig(t, clustertest.Config{Members: 2, Edit: edit})
	if got := logs.FilterMessageSnippet("two members").Len(); got != 2 {
		t.Errorf("got %d warnings of two members, want one of each", got)
	}
}

func TestStartCanceled(t *testing.T) {
	cfg := clustertest.Configs(t, clustertest.Config{})[0]
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()

	began := time.Now()
	if err := mustFailStart(t, ctx, cfg); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want DeadlineExceeded", err)
	}
	if got := time.Since(began); got > closeTimeout {
		t.Errorf("gave up after %v, want less than %v", got, closeTimeout)
	}
}

func TestInvalidConfig(t *testing.T) {
	err := mustFailStart(t, t.Context(), cluster.Config{DataDir: t.TempDir(), Name: "a b", Quota: -1})
	for _, want := range []string{"member name", "quota"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want all that is wrong, also %q", err, want)
		}
	}
}

// A member that was removed while it was down learns of it from the others.
func TestRemoved(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	gone := (c.Leader(t.Context()) + 1) % 3
	cfg, id := c.Config(gone), c.Members[gone].ID()
	c.Stop(gone)

	// etcd refuses until it has noticed that the member is down.
	if _, err := admin.New(admin.Config{Etcd: c.Client(t)}).Remove(t.Context(), id); err != nil {
		t.Fatal(err)
	}

	if err := mustFailStart(t, t.Context(), cfg); !errors.Is(err, cluster.ErrRemoved) {
		t.Errorf("start of a removed member: got %v, want ErrRemoved", err)
	}
}

func TestRemovedWhileRunning(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader(t.Context())
	etcd := c.MemberClient(t, leader) // must not be the one that will stop
	m := c.Members[(leader+1)%3]

	// etcd refuses until all members have been connected for 5 s.
	if _, err := admin.New(admin.Config{Etcd: etcd}).Remove(t.Context(), m.ID()); err != nil {
		t.Fatal(err)
	}

	if err := <-m.Err(); !errors.Is(err, cluster.ErrRemoved) {
		t.Errorf("Err: got %v, want ErrRemoved", err)
	}
	closeMember(t, m)
}

// There is exactly one warning, and only if other hosts can connect.
func TestWarnsWithoutTLS(t *testing.T) {
	for listen, want := range map[string]int{"0.0.0.0": 1, "127.0.0.1": 0} {
		cfg := singleConfig(t)
		core, logs := observer.New(zap.WarnLevel)
		cfg.Logger = zap.New(core)
		cfg.AdvertiseClient = cfg.ListenClient
		_, port, _ := net.SplitHostPort(cfg.ListenClient[0])
		cfg.ListenClient = []string{net.JoinHostPort(listen, port)}
		cfg.Insecure = true

		closeMember(t, startMember(t, cfg))
		loud := logs.Filter(func(e observer.LoggedEntry) bool { return strings.HasPrefix(e.Message, "NO TLS") })
		if got := loud.Len(); got != want {
			t.Errorf("on %s: got %d warnings, want %d", listen, got, want)
		}
	}
}

func TestShortElectionTimeoutIsRefused(t *testing.T) {
	t.Parallel()
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1, Election: 500 * time.Millisecond, Fsync: true})[0]
	cfg.InitialCluster = nil

	_, joinErr := cluster.Join(t.Context(), cfg, cluster.Via{Endpoints: []string{"127.0.0.1:1"}})
	for call, err := range map[string]error{"Join": joinErr, "Start": mustFailStart(t, t.Context(), cfg)} {
		if want := "must be at least 1s"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", call, err, want)
		}
	}
}
