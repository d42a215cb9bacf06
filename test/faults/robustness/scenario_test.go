//go:build release

package robustness

import (
	"context"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/test/require"
)

// These timeouts only end a run that is stuck. A normal run takes a fraction of the time.
const (
	trafficTimeout = 4 * time.Minute
	searchTimeout  = 5 * time.Minute // for a linearization, as in etcd's own tests
)

// scenario describes one run on a new cluster.
type scenario struct {
	binary     string
	traffic    traffic.Traffic
	compaction *traffic.Compaction // nil: none
	faults     []fault
}

// verdicts holds the results of etcd's checker. The verdict of a skipped check is empty.
type verdicts struct {
	Linearization, Watch, Serializable validate.ResultStatus
}

// runScenario runs a scenario, and returns what etcd's checker says about it. It stops the test if the run itself fails.
func runScenario(t *testing.T, s scenario) (verdicts, trafficStats) {
	t.Helper()
	log := newLogger(t)
	c := startCluster(t, s.binary)

	began := time.Now()
	reports := c.record(t, log, s)
	stats := count(reports)
	t.Logf("seed %d, %.0f s of traffic: %+v", *seed, time.Since(began).Seconds(), stats)

	var dirs []string
	for _, m := range c.members {
		require.NoError(t, m.process.Crash())
		dirs = append(dirs, copyLog(t, log, m))
	}
	t.Cleanup(func() {
		if t.Failed() {
			save(t, log, s, reports, dirs)
		}
	})
	persisted, err := report.PersistedRequests(log, dirs)
	require.NoError(t, err)

	began = time.Now()
	cfg := validate.Config{ExpectRevisionUnique: s.traffic.ExpectUniqueRevision()}
	result := validate.ValidateAndReturnVisualize(log, cfg, reports, persisted, searchTimeout)
	require.NoError(t, result.Assumptions.Error())
	t.Logf("checked against %d requests of the log in %.1f s; objection: %v", len(persisted), time.Since(began).Seconds(), result.Error())
	return verdicts{result.Linearization.Status, result.Watch.Status, result.Serializable.Status}, stats
}

// newLogger returns a logger for etcd's packages. They log every wrong answer, so it keeps the first few of each kind.
func newLogger(t *testing.T) *zap.Logger {
	sample := func(core zapcore.Core) zapcore.Core { return zapcore.NewSamplerWithOptions(core, time.Hour, 3, 0) }
	return zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel), zaptest.WrapOptions(zap.WrapCore(sample)))
}

// record runs etcd's traffic until all faults are over, and returns what its clients have seen.
func (c *cluster) record(t *testing.T, log *zap.Logger, s scenario) []report.ClientReport {
	t.Helper()
	var injecting sync.WaitGroup
	defer injecting.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), trafficTimeout)
	defer cancel()

	ids := identity.NewIDProvider()
	began := time.Now()
	clients, watchers := client.NewSet(ids, began), client.NewSet(ids, began)
	defer clients.Close()

	// One watcher on each member follows all keys, up to the last revision. The watchers would spin if
	// their context ended before that, so they get one that does not end.
	lastRevision, watched := make(chan int64, 1), make(chan error, 1)
	defer close(lastRevision)
	go func() {
		watched <- client.CollectClusterWatchEvents(context.WithoutCancel(ctx), client.CollectClusterWatchEventsParam{
			Lg:              log,
			Endpoints:       c.forEtcd().EndpointsGRPC(),
			MaxRevisionChan: lastRevision,
			ClientSet:       watchers,
		})
	}()

	// The traffic ends when it receives from injected, and stops the test if the channel is closed instead.
	injected := make(chan report.FailpointInjection, 1)
	injecting.Go(func() {
		defer close(injected)
		if err := c.inject(ctx, t, s.faults); err != nil {
			t.Errorf("seed %d: %v", *seed, err)
			return
		}
		injected <- report.FailpointInjection{End: time.Since(began)}
	})

	load := traffic.KeyValueHigh
	load.MinimalQPS = 0
	profile := traffic.Profile{KeyValue: &load, Watch: &traffic.WatchDefault, Compaction: s.compaction}
	reports := traffic.SimulateTraffic(ctx, t, log, c.forEtcd(), profile, s.traffic, injected, clients)

	lastRevision <- report.OperationsMaxRevision(reports)
	select {
	case err := <-watched:
		require.NoError(t, err)
	case <-ctx.Done():
		t.Fatalf("not every member has delivered the last event after %v", trafficTimeout)
	}

	// This is retried, because a compaction that has timed out may still be on its way.
	if err := poll(ctx, func() error { return client.CheckEndOfTestHashKV(ctx, c.forEtcd()) }); err != nil {
		t.Errorf("compare the members' data: %v", err)
	}
	return slices.Concat(reports, watchers.Reports())
}

// copyLog copies the Raft log of a dead member to a new data directory. Checkpoints of leases become empty entries,
// which etcd's reader skips. It still panics at any other request that its model does not know.
func copyLog(t *testing.T, log *zap.Logger, m *member) (dataDir string) {
	t.Helper()
	state, entries, err := report.ReadWAL(log, m.dataDir)
	require.NoError(t, err)

	for _, entry := range entries {
		if entry.GetType() != raftpb.EntryNormal {
			continue
		}
		var request pb.InternalRaftRequest
		require.NoError(t, proto.Unmarshal(entry.Data, &request))
		if request.LeaseCheckpoint != nil {
			entry.Data = nil
		}
	}

	dataDir = t.TempDir()
	w, err := wal.Create(log, datadir.ToWALDir(dataDir), nil)
	require.NoError(t, err)
	require.NoError(t, w.Save(state, entries))
	require.NoError(t, w.Close())
	return dataDir
}

// save keeps the histories and the Raft logs of a run in a directory that outlives the test.
func save(t *testing.T, log *zap.Logger, s scenario, reports []report.ClientReport, dirs []string) {
	t.Helper()
	folder, err := os.MkdirTemp("", "fencelock-robustness-")
	require.NoError(t, err)

	logs := map[string]string{"m1": dirs[0], "m2": dirs[1], "m3": dirs[2]}
	saved, err := report.NewTestReport(log, folder, logs, &report.TrafficDetail{ExpectUniqueRevision: s.traffic.ExpectUniqueRevision()})
	require.NoError(t, err)
	saved.SetClientReports(reports)
	require.NoError(t, saved.SaveEtcdData())
	t.Logf("the histories and Raft logs are in %s", folder)
}

// trafficStats counts the operations and events that the checker examines.
type trafficStats struct {
	Succeeded, Failed int // operations
	OldReads          int // successful reads at a given revision
	Compactions       int // successful ones
	Events            int // of all watches
}

func count(reports []report.ClientReport) (n trafficStats) {
	for _, r := range reports {
		n.Events += r.WatchEventCount()
		for _, op := range r.KeyValue {
			request, response := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse)
			if response.Error != "" || response.ClientError != "" {
				n.Failed++
				continue
			}

			n.Succeeded++
			switch {
			case request.Type == model.Range && request.Range.Revision != 0:
				n.OldReads++
			case request.Type == model.Compact:
				n.Compactions++
			}
		}
	}
	return n
}
