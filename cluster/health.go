package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cluster/logqueue"
	"github.com/fencelock/fencelock/cluster/monitor"
	"github.com/fencelock/fencelock/fencing/keys"
)

// These are the reasons why a member is not ready, as reported by /readyz.
var (
	errStarting = errors.New("the member is starting")
	errStopping = errors.New("the member is being stopped")
	errLearner  = errors.New("the member is a learner: it has yet to catch up and be promoted")
	errFull     = errors.New(`the cluster's store is full (alarm NOSPACE): make room with "fencelock store", then run "fencelock alarm clear"`)
	errCorrupt  = errors.New(`the members' data differ (alarm CORRUPT): "fencelock alarm list" names the member that has to be replaced`)
)

// alarmPoll is how often a member looks for changes of the alarms, which it has in memory.
const alarmPoll = 500 * time.Millisecond

// openMonitor starts to serve ListenMetrics. It does so before etcd starts, which may take
// long.
func (m *Member) openMonitor() error {
	if m.cfg.ListenMetrics == "" {
		return nil
	}
	dropped := prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "fencelock_log_lines_dropped_total",
		Help: "Lines that were dropped because the log was not read fast enough.",
	}, func() float64 { return float64(logqueue.Of(m.log).Dropped()) })
	server, err := monitor.Listen(monitor.Config{
		Address: m.cfg.ListenMetrics,
		Alive:   m.whyNotAlive,
		Ready:   m.whyNotReady,
		Metrics: []prometheus.Collector{monitor.NewCollector(m.counter), m.expiry, dropped},
		Log:     m.log,
	})
	if err != nil && m.cfg.MetricsOptional {
		m.log.Warn("health checks and metrics are disabled on this member: " + err.Error())
		return nil
	}
	m.monitor = server
	return err
}

func (m *Member) closeMonitor() {
	if m.monitor != nil {
		m.monitor.Close()
	}
}

// MetricsAddr returns the host:port for health and metrics, or "".
func (m *Member) MetricsAddr() string {
	if m.monitor == nil {
		return ""
	}
	return m.monitor.Address()
}

// whyNotReady returns nil while the member serves all requests.
func (m *Member) whyNotReady(ctx context.Context) error {
	if m.isClosing() {
		return errStopping
	}
	if !m.serving.Load() {
		return errStarting
	}
	if s := m.stalled.Load(); s != nil {
		return s.why
	}
	if m.etcd.Server.IsLearner() {
		return errLearner
	}
	if err := m.alarmed(); err != nil {
		return err
	}
	switch err := m.Ready(ctx); {
	case m.isClosing(): // began in the meantime
		return errStopping
	case err != nil:
		return fmt.Errorf("no majority of the members has answered: %w", err)
	}
	return nil
}

func (m *Member) isClosing() bool {
	select {
	case <-m.closing:
		return true
	default:
		return false
	}
}

// isReady is whyNotReady with the timeout of a health check.
func (m *Member) isReady(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return m.whyNotReady(ctx) == nil
}

func (m *Member) alarmed() error {
	raised := m.raised()
	switch {
	case raised[pb.AlarmType_CORRUPT.String()]:
		return errCorrupt
	case raised[pb.AlarmType_NOSPACE.String()]:
		return errFull
	}
	return nil
}

// logAlarms logs one line when an alarm is raised and one when it is cleared, until ctx ends.
// etcd has no event for that, so it polls.
func (m *Member) logAlarms(ctx context.Context) {
	reasons := map[string]error{pb.AlarmType_NOSPACE.String(): errFull, pb.AlarmType_CORRUPT.String(): errCorrupt}
	var before map[string]bool
	for sleep(ctx, alarmPoll) {
		now := m.raised()
		for alarm, reason := range reasons {
			switch {
			case now[alarm] && !before[alarm]:
				m.log.Error("no lock can be taken: " + reason.Error())
			case !now[alarm] && before[alarm]:
				m.log.Warn("the alarm " + alarm + " is cleared")
			}
		}
		before = now
	}
}

// raised returns for each kind of alarm whether a member has raised it.
func (m *Member) raised() map[string]bool {
	kinds := map[string]bool{pb.AlarmType_NOSPACE.String(): false, pb.AlarmType_CORRUPT.String(): false}
	for _, a := range m.etcd.Server.Alarms() {
		kinds[a.Alarm.String()] = true
	}
	return kinds
}

// newSpace returns the keys that the member counts.
func newSpace(namespace string) (keys.Space, error) {
	space, err := keys.NewSpace(namespace)
	if err != nil {
		return keys.Space{}, fmt.Errorf("namespace: %w", err)
	}
	return space, nil
}
