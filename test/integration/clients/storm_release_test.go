//go:build release

package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/internal/wait"
)

// A fleet is a worker with many idle clients, each of which holds one lock with the default TTL. It has one command:
//
//	hold NAME...    takes each lock with a new client, and answers how many of all its locks have been lost
//
// These tests are not parallel, because a fleet that gets no processor time loses its locks by its own fault.

func fleets(t *testing.T) []language {
	const dir = "testdata/fleet/"
	return []language{
		goProgram(t, dir+"fleet.go"),
		{name: "Python", command: []string{python, dir + "fleet.py"}, prepare: needPython},
		{name: "JavaScript", command: []string{"node", dir + "fleet.mjs"}, prepare: needJavaScript},
		{name: "Java", command: []string{"java", dir + "Fleet.java"}, prepare: needJava},
	}
}

// Each member has a tenth of a core and 250 holders, and then 500 Go clients connect at once. The newcomers may have to
// wait, but some are served, and no holder loses its lock.
func TestStormOfNewcomers(t *testing.T) {
	skip.UnlessRoot(t, "limits the members with cgroups")
	for _, l := range fleets(t) {
		for _, login := range []string{"certificates", "passwords"} {
			t.Run(l.name+" with "+login, func(t *testing.T) {
				c := startFleetCluster(t, login == "certificates")
				holders := c.startFleet(t, l, 250)
				for _, m := range c.members {
					limitProcessor(t, m.Pid(), 0.1)
				}

				served := c.storm(t, 500, lease.DefaultTTL+5*time.Second)
				lost := holders.do(ok, "hold")
				t.Logf("%s holders lost their locks, and %d newcomers were served", lost, served)
				if lost != "0" || served == 0 {
					t.Error("want no lost lock, and at least one newcomer")
				}
			})
		}
	}
}

// All holders over HTTP use the leader, so each needs a handshake with another member before it can renew again.
func TestLeaderDiesUnderAFleet(t *testing.T) {
	c := startFleetCluster(t, true)
	files := transport.TLSInfo{TrustedCAFile: c.CA, CertFile: c.file("root.pem"), KeyFile: c.file("root.key")}
	secure := require.Must(files.ClientConfig())(t)
	etcd := require.Must(clientv3.New(clientv3.Config{Endpoints: c.Endpoints, TLS: secure, Logger: zap.NewNop()}))(t)
	defer etcd.Close()

	all := fleets(t)
	inGo := c.startFleet(t, all[0], 3000)
	leader := leaderOf(t, etcd, c.Endpoints)
	c.HTTP[0], c.HTTP[leader] = c.HTTP[leader], c.HTTP[0]
	running := map[string]*worker{"Go": inGo, "JavaScript": c.startFleet(t, all[2], 500)}

	wait.Sleep(t.Context(), lease.DefaultTTL/3) // each holder has renewed once
	c.members[leader].Kill(t)
	wait.Sleep(t.Context(), lease.DefaultTTL+5*time.Second) // every holder has then renewed or given up
	for name, fleet := range running {
		if lost := fleet.do(ok, "hold"); lost != "0" {
			t.Errorf("%s: got %s lost locks, want none", name, lost)
		}
	}
}

// fleetCluster has TLS on all ports, and users.
type fleetCluster struct {
	*cluster
	certificates bool // whether clients log in with certificates, or else with passwords
}

func startFleetCluster(t *testing.T, certificates bool) fleetCluster {
	cfg := clusterConfig{Members: 3, Users: true, TLS: true, ClientCerts: certificates, peerTLS: true}
	c := require.Must(sharedRig(t).startCluster(cfg))(t)
	t.Cleanup(c.close)
	return fleetCluster{c, certificates}
}

func (c fleetCluster) file(name string) string { return filepath.Join(filepath.Dir(c.CA), name) }

func (c fleetCluster) config() client.Config {
	if c.certificates {
		return client.Config{Endpoints: c.Endpoints, TLSFiles: client.TLSFiles{CACert: c.CA, Cert: c.Cert, Key: c.Key}}
	}
	return client.Config{Endpoints: c.Endpoints, TLSFiles: client.TLSFiles{CACert: c.CA}, Username: "ann", Password: password}
}

// startFleet returns once n clients hold their locks. It spreads their starts, and so their renewals, over at least a third of the TTL.
func (c fleetCluster) startFleet(t *testing.T, l language, n int) *worker {
	endpoints := c.HTTP
	if l.grpc {
		endpoints = c.Endpoints
	}
	cfg := c.config()
	w := startWorker(t, l, settings{}, endpoints, "FENCELOCK_CLIENT_CACERT="+c.CA,
		"FENCELOCK_CLIENT_CERT="+cfg.TLSFiles.Cert, "FENCELOCK_CLIENT_KEY="+cfg.TLSFiles.Key,
		"FENCELOCK_CLIENT_USER="+cfg.Username, "FENCELOCK_CLIENT_PASSWORD="+cfg.Password)

	ticks := time.Tick(lease.DefaultTTL / 3 / time.Duration(n))
	for i := range n {
		<-ticks
		if lost := w.do(ok, "hold", fmt.Sprint("orders/", l.name, "/", i)); lost != "0" {
			t.Fatalf("got %s lost locks among the first %d of %s, want none", lost, i, l.name)
		}
	}
	return w
}

// storm starts n clients at once, which each take a lock and leave. It returns how many have got theirs within the time.
func (c fleetCluster) storm(t *testing.T, n int, length time.Duration) int64 {
	ctx, cancel := context.WithTimeout(t.Context(), length)
	defer cancel()

	var served atomic.Int64
	visit := func(name string) error {
		newcomer, err := client.New(c.config())
		if err != nil {
			return err
		}
		defer newcomer.Close()
		if err = require.ErrOf(newcomer.Lock(ctx, name)); err == nil {
			served.Add(1)
		}
		return err
	}

	var newcomers sync.WaitGroup
	for i := range n {
		newcomers.Go(func() {
			for visit(fmt.Sprint("orders/newcomer/", i)) != nil && wait.Sleep(ctx, time.Second) {
			}
		})
	}
	<-ctx.Done() // a holder gives up only a TTL after its last renewal
	newcomers.Wait()
	return served.Load()
}

// limitProcessor limits a process to a share of one core until the test ends, as a container's limit does.
func limitProcessor(t *testing.T, pid int, share float64) {
	const period = 20_000 // microseconds
	quota := strconv.Itoa(int(share * period))
	top, limits := "/sys/fs/cgroup", [][2]string{{"cpu.max", fmt.Sprint(quota, " ", period)}}
	if _, err := os.Stat(top + "/cpu"); err == nil { // version 1
		top, limits = top+"/cpu", [][2]string{{"cpu.cfs_period_us", strconv.Itoa(period)}, {"cpu.cfs_quota_us", quota}}
	}

	group := require.Must(os.MkdirTemp(top, "fencelock-"))(t)
	t.Cleanup(func() {
		_ = os.WriteFile(top+"/cgroup.procs", []byte(strconv.Itoa(pid)), 0) // fails if the process has ended
		require.NoError(t, os.Remove(group))
	})
	for _, setting := range append(limits, [2]string{"cgroup.procs", strconv.Itoa(pid)}) {
		require.NoError(t, os.WriteFile(filepath.Join(group, setting[0]), []byte(setting[1]), 0))
	}
}
