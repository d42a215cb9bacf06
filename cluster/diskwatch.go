package cluster

import (
	"context"
	"errors"
	"os"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.uber.org/zap"
)

// errDisk is the reason why a member with a hung disk is not ready.
var errDisk = errors.New("the disk hangs: a write to the data directory does not finish")

// watchDisk sends clients away while the disk hangs, until ctx ends.
//
// A disk that hangs stops etcd's Raft loop at its next write. The member then sends
// nothing to the others. If it was the leader, they elect a new one, and it does not
// learn of that. The process still answers pings, so clients would stay connected. A
// quiet cluster looks the same from inside, so the member writes one block itself every
// election timeout. It is synced like the log: without that, the page cache would take
// the write although the disk hangs.
func (m *Member) watchDisk(ctx context.Context) {
	for sleep(ctx, m.cfg.Election) {
		if written := m.tryDisk(); !m.inTime(written) {
			m.waitForDisk(ctx, written)
		}
	}
}

// tryDisk writes to the lock file, which is open already. The channel is closed when
// the disk has answered; an error is an answer, and etcd's to deal with.
func (m *Member) tryDisk() <-chan struct{} {
	written := make(chan struct{})
	go func(f *os.File) {
		defer close(written)
		if _, err := f.WriteAt([]byte("\n"), 0); err != nil || m.cfg.UnsafeNoFsync {
			return
		}
		if file, err := f.SyscallConn(); err == nil { // keeps the descriptor open if the member is closed meanwhile
			_ = file.Control(func(uintptr) { _ = fileutil.Fdatasync(f) })
		}
	}(m.dir.lock)
	return written
}

// inTime reports whether the disk answers within 1.5 election timeouts. A leader whose
// log takes that long has already been replaced by the other members. It counts
// heartbeats instead of reading the clock, which keeps running while the process is
// stopped.
func (m *Member) inTime(written <-chan struct{}) bool {
	beat := time.NewTicker(m.cfg.Heartbeat)
	defer beat.Stop()
	for left := m.cfg.Election * 3 / 2; left > 0; left -= m.cfg.Heartbeat {
		select {
		case <-written:
			return true
		case <-beat.C:
		}
	}
	return false
}

// waitForDisk keeps the gate shut until a write finishes in time again. The only voter
// leaves it open, since no other member could serve.
func (m *Member) waitForDisk(ctx context.Context, written <-chan struct{}) {
	began := time.Now()
	m.diskHangs.Store(true)
	defer m.diskHangs.Store(false)
	alone := m.alone()
	if !alone {
		m.gate.shut() // before anything is logged: the log may be on the same disk
		defer m.gate.reopen()
	}
	m.log.Error("the disk hangs: clients are sent to other members until it answers", zap.String("path", m.dir.path))
	if !alone {
		m.handOver() // succeeds only if etcd has not written since the disk hung
	}
	for {
		select {
		case <-written:
		case <-ctx.Done():
			return
		}
		if written = m.tryDisk(); m.inTime(written) {
			m.log.Warn("the disk is responding again", zap.Duration("after", time.Since(began)))
			return
		}
	}
}

// DiskErr returns an error while the member sends clients away because its disk hangs.
func (m *Member) DiskErr() error {
	if m.diskHangs.Load() && !m.alone() {
		return errDisk
	}
	return nil
}
