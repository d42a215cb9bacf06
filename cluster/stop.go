package cluster

import (
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"
)

const (
	// drainWait is how long Close waits for running requests. They take milliseconds,
	// unless the cluster has no quorum.
	drainWait = time.Second

	// cutWait is how long cancelled requests may take to return. Only a defragmentation
	// takes longer than milliseconds.
	cutWait = time.Second

	// stopWait is how long etcd may take to stop and close its files: about 50 ms, or
	// longer if the disk is slow.
	stopWait = 10 * time.Second

	// connWait is how long etcd may take to close its connections after that: up to 1 s
	// for peers, and forever for a client that never sent a byte, since cmux waits for it.
	connWait = 3 * time.Second
)

// errStuck: the files may still be in use. The process should end.
var errStuck = errors.New("etcd has not stopped")

// Close hands over leadership and stops the member. That takes about 1 s, and at most two
// election timeouts plus 16 s. Later calls wait for the first one and return the same.
//
// Afterwards the directory and the ports are free. Some goroutines of etcd last longer, since
// it does not close every connection: up to 5 min for connections between peers.
func (m *Member) Close() error {
	m.stopOnce.Do(func() { m.stopErr = m.end(true) })
	return m.stopErr
}

// Kill stops the member without handing over leadership, and cancels its requests. It is
// for tests. Unlike kill -9, it lets etcd write its buffers and close its files.
func (m *Member) Kill() error {
	m.stopOnce.Do(func() { m.stopErr = m.end(false) })
	return m.stopErr
}

func (m *Member) end(graceful bool) error {
	defer flushLog(m.log)
	close(m.closing)
	<-m.watched
	m.endTask()
	if graceful {
		m.checkpoints.flush(m.cfg.Election)
		handedOver := m.handOver()
		defer func() { <-handedOver }()
		m.gate.drain(drainWait)
	}
	m.tasks.Wait() // a defragmentation has no way to end early, and etcd would wait for it too
	return m.stop()
}

// handOver moves leadership to another member, or gives up after an election timeout. etcd
// goes on trying until it is stopped; then the returned channel is closed.
func (m *Member) handOver() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := m.etcd.Server.TryTransferLeadershipOnShutdown(); err != nil {
			m.log.Info("leadership was not handed over", zap.Error(err))
		}
	}()
	_ = wait(done, m.cfg.Election)
	return done
}

// stop stops etcd and closes the directory. It stops the server first: otherwise etcd would
// try for 7 s to hand leadership to a follower that does not answer.
func (m *Member) stop() error {
	defer m.closeMonitor() // last: it says that the member is being stopped
	m.gate.cut(cutWait)
	m.fatal.setServing(false)
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		m.etcd.Server.HardStop()
		m.etcd.Close()
	}()
	if !wait(m.etcd.Server.StopNotify(), stopWait) {
		return fmt.Errorf("close member %q: %w in %v", m.Name(), errStuck, stopWait)
	}
	m.dir.close()
	if !wait(closed, connWait) {
		m.log.Warn("closed, except for connections that were never used")
		m.closeListeners()
	}
	return nil
}

// isStopping reports whether etcd's server has begun to stop, by itself or not.
func (m *Member) isStopping() bool {
	select {
	case <-m.etcd.Server.StoppingNotify():
		return true
	default:
		return false
	}
}

// closeListeners closes the listeners if etcd has not.
func (m *Member) closeListeners() {
	for _, l := range m.etcd.Clients {
		_ = l.Close()
	}
	for _, l := range m.etcd.Peers {
		_ = l.Listener.Close()
	}
}

// wait reports whether done is closed within limit.
func wait(done <-chan struct{}, limit time.Duration) bool {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
		return false
	}
}
