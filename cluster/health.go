package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fencelock/fencelock/cluster/internal/monitor"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/logqueue"
)

// MetricsAddr returns the host:port for health and metrics, or "".
func (m *Member) MetricsAddr() string {
	if m.monitor == nil {
		return ""
	}
	return m.monitor.Address()
}

// startMonitor begins serving on ListenMetrics. It runs early, because the other steps of a start may take a long time.
func (m *Member) startMonitor() error {
	m.stats = monitor.NewCounter(m.count)
	m.breaks = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "fencelock_breaks_total",
		Help: "Locks broken through this member, including by holders that exceeded a time limit. Sum across members. " +
			"Breaks in a full store are not counted.",
	})
	m.expiry = monitor.NewExpiry(m.certFiles(), m.log)
	if m.cfg.ListenMetrics == "" {
		return nil
	}

	dropped := prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "fencelock_log_lines_dropped_total",
		Help: "Lines that were dropped because the log was not read fast enough.",
	}, func() float64 { return float64(logqueue.Of(m.log).Dropped()) })
	metrics := []prometheus.Collector{
		monitor.NewCollector(m.stats), monitor.DiskFree(m.dir.Path()), m.expiry, m.breaks, m.local.handled, dropped, buildInfo(),
	}
	if m.recorder != nil {
		metrics = append(metrics, m.recorder.Metric())
	}

	server, err := monitor.Listen(monitor.Config{
		Address: m.cfg.ListenMetrics,
		Pool:    m.node.Peers, // health checks must get through however many clients there are
		Alive:   m.checkAlive,
		Ready:   m.checkReady,
		Metrics: slices.Concat(metrics, m.shedder.Metrics(), m.commits.Metrics()),
		Log:     m.log,
	})
	if err != nil && m.cfg.MetricsOptional {
		m.log.Warn("health checks and metrics are disabled on this member: " + err.Error())
		return nil
	}
	m.monitor = server
	return err
}

// certFiles returns the member's certificates and CAs.
func (m *Member) certFiles() []monitor.CertFile {
	client, peer := m.cfg.ClientTLS, m.cfg.PeerTLS
	return slices.DeleteFunc([]monitor.CertFile{
		{Use: "client", Path: client.CertFile, InUse: m.clientTLS.Certificate},
		{Use: "client_ca", Path: client.CAFile},
		{Use: "peer", Path: peer.CertFile, InUse: m.peerTLS.Certificate},
		{Use: "peer_ca", Path: peer.CAFile, Once: true},
	}, func(f monitor.CertFile) bool { return f.Path == "" })
}

func (m *Member) count(ctx context.Context) (monitor.Stats, error) {
	stats, err := monitor.Count(ctx, m.node, m.space)
	if err != nil {
		return stats, err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second) // as for /readyz
	defer cancel()
	stats.Ready = m.checkReady(ctx) == nil
	return stats, nil
}

// checkAlive answers /livez.
func (m *Member) checkAlive() error {
	if !m.serving.Load() {
		return nil
	}
	return m.stalls.CheckAlive()
}

// checkReady answers /readyz. It returns nil while the member serves clients.
//
// A member whose store is full is ready. It still serves its holders, and a larger quota takes a rolling restart, which
// waits for each member to be ready.
func (m *Member) checkReady(ctx context.Context) error {
	if m.running.Err() != nil {
		return node.ErrStopping
	}
	if !m.serving.Load() {
		return errors.New("the member is starting: it is " + m.startState())
	}

	if err := m.stalls.Err(); err != nil {
		return err
	}
	if err := m.expiry.Err(); err != nil {
		return err
	}
	if !m.node.IsVoter() {
		return errors.New("the member is a learner: it has yet to catch up and be promoted")
	}
	if err := monitor.CorruptionErr(m.node); err != nil {
		return err
	}

	switch err := m.Ready(ctx); {
	case m.running.Err() != nil: // Close has begun in the meantime
		return node.ErrStopping
	case err != nil:
		return fmt.Errorf("no majority of the members has answered: %w", err)
	}
	return nil
}
