package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.uber.org/zap"
)

// A member can stall while its process still answers pings, so that clients stay connected:
//
//   - A disk that hangs stops etcd's Raft loop at its next write. The member then sends nothing
//     to the others. If it was the leader, they elect a new one, and it does not learn of that.
//     A quiet cluster looks the same from inside, so the member writes one block itself.
//   - If the apply loop stops, Raft goes on. A leader keeps leading, but expires no lease and
//     fails the renewals that the others forward, which stops the whole cluster.
//
// So the member probes both every election timeout, and steps aside while a probe is late:
//
//	serving ──a probe is late──▶ stalled ──all probes are in time──▶ serving
//
// A stalled member shuts the gate, passes on leadership and fails /readyz. All of this is undone
// by itself, so it is also right for a member that defragments or installs a snapshot. Only
// /livez, which gets the process killed, waits for longer than these take.

// These are the reasons why a member is stalled.
var (
	errDisk  = errors.New("the disk hangs: a write to the data directory does not finish")
	errApply = errors.New("the member is stalled: it does not apply committed writes")
)

// stall describes a member that has stepped aside.
type stall struct {
	why   error
	since time.Time
}

// probe is a check that has been started.
type probe struct {
	done  func() bool // does not block
	limit time.Duration
	late  error // what it means if done is still false after limit
}

// watchStalls steps aside whenever the member stalls, until ctx ends.
func (m *Member) watchStalls(ctx context.Context) {
	for sleep(ctx, m.cfg.Election) {
		if late := m.lateProbe(ctx); late != nil {
			m.stepAside(ctx, late)
		}
	}
}

// lateProbe runs the probes and returns the first that is late, or nil. The disk comes first,
// since it stops the apply loop as well.
func (m *Member) lateProbe(ctx context.Context) *probe {
	for _, start := range []func() *probe{m.probeDisk, m.probeApply} {
		if p := start(); !m.inTime(ctx, p) && ctx.Err() == nil {
			return p
		}
	}
	return nil
}

// probeDisk writes to the lock file, which is open already. The write is synced like the log, or
// the page cache would take it although the disk hangs. A failed write is not a stall; etcd handles
// it. The limit is 1.5 election timeouts: a leader whose log takes that long has already been
// replaced by the other members.
func (m *Member) probeDisk() *probe {
	f := m.dir.lock
	done := inBackground(func() {
		if _, err := f.WriteAt([]byte("\n"), 0); err != nil || m.cfg.UnsafeNoFsync {
			return
		}
		syncData(f)
	})
	return &probe{done: done, limit: m.cfg.Election * 3 / 2, late: errDisk}
}

func syncData(f *os.File) {
	if file, err := f.SyscallConn(); err == nil { // keeps the descriptor open if the member is closed meanwhile
		_ = file.Control(func(uintptr) { _ = fileutil.Fdatasync(f) })
	}
}

// probeApply is done when one more entry has been applied, or none is waiting. It asks for progress
// and not for an empty backlog, so a member that is catching up passes. The limit is three election
// timeouts, because one expensive entry delays all members alike, and then stepping aside helps nobody.
//
// The probe also counts the voters. That takes a lock which the apply loop holds at times, so it
// cannot be left until the member has stalled.
func (m *Member) probeApply() *probe {
	server := m.etcd.Server
	applied := server.AppliedIndex()
	idle := applied >= server.CommittedIndex()
	counted := inBackground(func() { m.onlyVoter.Store(m.alone()) })
	done := func() bool { return counted() && (idle || server.AppliedIndex() > applied) }
	return &probe{done: done, limit: 3 * m.cfg.Election, late: errApply}
}

// inBackground runs f, which may never return, in a goroutine. done reports whether it has returned.
func inBackground(f func()) (done func() bool) {
	var returned atomic.Bool
	go func() {
		f()
		returned.Store(true)
	}()
	return returned.Load
}

// inTime reports whether p is done within its limit, and before ctx ends. It counts heartbeats
// instead of reading the clock, which keeps running while the process is stopped.
func (m *Member) inTime(ctx context.Context, p *probe) bool {
	for left := p.limit; !p.done(); left -= m.cfg.Heartbeat {
		if left <= 0 || !sleep(ctx, m.cfg.Heartbeat) {
			return false
		}
	}
	return true
}

// stepAside keeps the gate shut until all probes are in time again. The only voter leaves it open,
// since no other member could serve.
func (m *Member) stepAside(ctx context.Context, late *probe) {
	began, alone := time.Now(), m.onlyVoter.Load()
	defer m.stalled.Store(nil)
	if !alone {
		m.gate.shut()
		defer m.gate.reopen()
	}
	m.log.Error(late.late.Error()+"; clients are sent to other members, if there are any", zap.String("path", m.dir.path))
	handedOver := func() bool { return true }
	for late != nil && ctx.Err() == nil {
		m.stalled.Store(&stall{why: late.late, since: began})
		// Raft may elect a stalled member again. With a hung disk, this succeeds only if etcd has
		// not written since.
		if !alone && m.IsLeader() && handedOver() {
			handedOver = inBackground(func() { <-m.handOver() })
		}
		if m.inTime(ctx, late) {
			late = m.lateProbe(ctx)
		}
	}
	if ctx.Err() == nil {
		m.log.Warn("the member is responding again", zap.Duration("after", time.Since(began)))
	}
}

// StallErr returns an error while the member sends clients away, because its disk hangs or it does
// not apply committed writes.
func (m *Member) StallErr() error {
	if s := m.stalled.Load(); s != nil && !m.onlyVoter.Load() {
		return s.why
	}
	return nil
}

// stallPerGiB is how long a stall may last for each GiB of the quota, and at least, before the member
// asks to be restarted. It is twice what a defragmentation takes, see DefragTTL.
const stallPerGiB = 30 * time.Second

// whyNotAlive returns an error if the member has been stalled for longer than any maintenance takes.
func (m *Member) whyNotAlive() error {
	s := m.stalled.Load()
	if s == nil {
		return nil
	}
	lasted := time.Since(s.since)
	if lasted.Seconds() < stallPerGiB.Seconds()*max(1, float64(m.cfg.Quota)/(1<<30)) {
		return nil
	}
	return fmt.Errorf("for %v, %w; restart the member", lasted.Round(time.Second), s.why)
}
