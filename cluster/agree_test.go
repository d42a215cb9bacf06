package cluster_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
)

// outcome is the result of a start.
type outcome struct {
	member *cluster.Member
	err    error
}

// startAll starts members at the same time, except those with the zero Config. They run
// until the test ends.
func startAll(t *testing.T, configs ...cluster.Config) []outcome {
	t.Helper()
	outcomes := make([]outcome, len(configs))
	var wg sync.WaitGroup
	for i, cfg := range configs {
		if cfg.DataDir == "" {
			continue
		}
		wg.Go(func() {
			outcomes[i].member, outcomes[i].err = cluster.Start(t.Context(), cfg)
		})
	}
	wg.Wait()

	for _, o := range outcomes {
		if o.member != nil {
			t.Cleanup(func() { closeMember(t, o.member) })
		}
	}
	return outcomes
}

// mustStartAll is like startAll, but stops the test unless all members start.
func mustStartAll(t *testing.T, configs ...cluster.Config) []*cluster.Member {
	t.Helper()
	var list []*cluster.Member
	for i, o := range startAll(t, configs...) {
		if o.err != nil {
			t.Fatalf("start %s: %v", configs[i].Name, o.err)
		}
		list = append(list, o.member)
	}
	return list
}

// usedConfigs returns the configurations of three members that have run and were stopped.
func usedConfigs(t *testing.T) []cluster.Config {
	t.Helper()
	configs := clustertest.Configs(t, clustertest.Config{})
	var wg sync.WaitGroup
	for _, m := range mustStartAll(t, configs...) {
		wg.Go(func() { _ = m.Kill() })
	}
	wg.Wait()
	return configs
}

func wipe(t *testing.T, configs ...cluster.Config) {
	t.Helper()
	for _, cfg := range configs {
		if err := os.RemoveAll(cfg.DataDir); err != nil {
			t.Fatal(err)
		}
	}
}

// wantError checks the type and the text of an error.
func wantError(t *testing.T, what string, err, kind error, words ...string) {
	t.Helper()
	if kind != nil && !errors.Is(err, kind) {
		t.Errorf("%s: got %v, want %v", what, err, kind)
		return
	}
	for _, word := range words {
		if !strings.Contains(err.Error(), word) {
			t.Errorf("%s: got %v, want %q in it", what, err, word)
		}
	}
}

func TestFirstStartIsFast(t *testing.T) {
	configs := clustertest.Configs(t, clustertest.Config{Fsync: true})
	began := time.Now()
	mustStartAll(t, configs...)
	took := time.Since(began)
	t.Logf("three members together: %v", took)
	if took > 10*time.Second { // about 2 s on an idle machine
		t.Errorf("first start took %v", took)
	}
}

// A wiped member does not decide what the cluster is, whether it starts first or last.
func TestWipedMemberStartsFirst(t *testing.T) {
	t.Parallel()
	configs := usedConfigs(t)
	wipe(t, configs[0])

	for i, o := range startAll(t, configs...) {
		if i == 0 {
			wantError(t, "wiped, started with the others", o.err, cluster.ErrReplace, "member replace")
		} else if o.err != nil {
			t.Fatalf("member %d, with its data: %v", i, o.err)
		}
	}

	began := time.Now()
	err := mustFailStart(t, t.Context(), configs[0])
	wantError(t, "wiped, started after the others", err, cluster.ErrReplace, "runs etcd cluster", "member replace http://")
	if took := time.Since(began); took > 2*refusalTimeout {
		t.Errorf("refused after %v", took)
	}
}

func TestTwoWiped(t *testing.T) {
	t.Parallel()
	configs := usedConfigs(t)
	wipe(t, configs[:2]...)

	brief := slices.Clone(configs)
	for i := range brief {
		brief[i].StartTimeout = 3 * time.Second
	}
	for _, o := range startAll(t, brief[:2]...) {
		wantError(t, "the third is down", o.err, context.DeadlineExceeded, "not answered", configs[2].ListenPeer[0])
	}

	stop := startWaiting(t, configs[2]) // the others need an answer from its etcd
	for _, o := range startAll(t, configs[:2]...) {
		wantError(t, "the third has data", o.err, cluster.ErrReplace)
	}
	wantError(t, "alone", stop(), context.Canceled, "no leader")
}

func TestAllWiped(t *testing.T) {
	t.Parallel()
	configs := usedConfigs(t)
	wipe(t, configs...)
	mustStartAll(t, configs...)
}

// Only etcd's data is gone, and the files beside it show that the member has run.
func TestHalfWiped(t *testing.T) {
	t.Parallel()
	configs := usedConfigs(t)
	if err := os.RemoveAll(filepath.Join(configs[0].DataDir, "member")); err != nil {
		t.Fatal(err)
	}
	wantError(t, "of three", mustFailStart(t, t.Context(), configs[0]), cluster.ErrReplace, "its data is gone", "member replace")

	one := singleConfig(t)
	closeMember(t, startMember(t, one))
	if err := os.RemoveAll(filepath.Join(one.DataDir, "member")); err != nil {
		t.Fatal(err)
	}
	wantError(t, "single node", mustFailStart(t, t.Context(), one), cluster.ErrReplace, "data is gone", one.DataDir)
}

// edited returns a changed copy of cfg.
func edited(cfg cluster.Config, change func(*cluster.Config)) cluster.Config {
	change(&cfg)
	return cfg
}

// A copied directory has the same incarnation ID as the original, and is refused.
func TestCopiedFolder(t *testing.T) {
	t.Parallel()
	configs := clustertest.Configs(t, clustertest.Config{})
	for i := range configs {
		configs[i].StartTimeout = time.Second
		mustFailStart(t, t.Context(), configs[i])
		configs[i].StartTimeout = time.Minute
	}

	data, err := os.ReadFile(filepath.Join(configs[0].DataDir, "origin.json"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(configs[1].DataDir, "origin.json"), data, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, o := range startAll(t, configs[:2]...) {
		wantError(t, "copied directory", o.err, cluster.ErrDisagree, "copies of each other")
	}
}

// Two members have the same name.
func TestSameName(t *testing.T) {
	t.Parallel()
	configs := clustertest.Configs(t, clustertest.Config{})
	for i := range configs[:2] {
		configs[i] = edited(configs[i], func(c *cluster.Config) {
			peers := map[string][]string{"twin": c.ListenPeer}
			for name, addresses := range c.InitialCluster {
				if name != c.Name {
					peers[name] = addresses
				}
			}
			c.Name, c.InitialCluster = "twin", peers
		})
	}

	for _, o := range startAll(t, configs[:2]...) {
		wantError(t, "same name", o.err, cluster.ErrDisagree, `"twin"`, "--name")
	}
}

// Another service listens at a peer's address.
func TestForeignServerAtPeer(t *testing.T) {
	t.Parallel()
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	at := func(address string) cluster.Config {
		return edited(clustertest.Configs(t, clustertest.Config{})[0], func(c *cluster.Config) {
			c.StartTimeout = 2 * time.Second
			c.InitialCluster["m1"] = []string{address}
		})
	}

	err := mustFailStart(t, t.Context(), at(web.Listener.Addr().String()))
	wantError(t, "a web server", err, context.DeadlineExceeded, web.Listener.Addr().String(), "something other than fencelock", "--peers")

	foreign := startMember(t, singleConfig(t))
	err = mustFailStart(t, t.Context(), at(strings.TrimPrefix(foreign.PeerAddrs()[0], "http://")))
	wantError(t, "another cluster", err, cluster.ErrReplace, foreign.PeerAddrs()[0], "--peers")
}
