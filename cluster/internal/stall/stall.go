// Package stall makes a member step aside while its disk hangs, or it applies no writes.
//
// A member can stall while its process still answers pings, so that clients stay connected:
//
//   - A disk that hangs stops etcd's Raft loop at its next write. The member then sends nothing
//     to the others. If it was the leader, they elect a new one, and it does not learn of that.
//     A quiet cluster looks the same from inside, so the member writes one block itself.
//   - If the apply loop stops, Raft goes on. A leader keeps leading, but expires no lease, and
//     renews none that was granted since.
//
// So the member probes both every election timeout, and is stalled while a probe is late:
//
//	serving ──a probe is late──▶ stalled ──all probes are in time──▶ serving
//
// A stalled member fails /readyz, and steps aside: it pauses the gate, and passes on leadership. That helps only if others
// are better off. If all disks are slow, the members can still renew leases, and would lose every lock by stepping aside
// together. So a stalled member polls its peers, and goes on serving while a majority of the voters is stalled.
//
// All of this reverts automatically, so it also suits a member that is defragmenting or installing a snapshot. Only
// /livez, whose failure gets the process killed, waits for longer than those operations take.
package stall

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/datadir"
	"github.com/fencelock/fencelock/cluster/internal/gate"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
)

// These are the reasons why a member is stalled.
var (
	errDisk  = errors.New("the disk hangs: a write to the data directory does not finish")
	errApply = errors.New("the member is stalled: it does not apply committed writes")
)

// Stall describes a stalled member.
type Stall struct {
	Err   error
	Since time.Time // when the outstanding probe exceeded its timeout
	Aside bool      // the member has stepped aside
}

// Detector probes one member. Its methods other than Run do not block.
type Detector struct {
	Node *node.Node
	Gate *gate.Gate
	Dir  *datadir.Dir

	Heartbeat, Election time.Duration
	Quota               int64 // in bytes
	NoFsync             bool

	Current atomic.Pointer[Stall] // set by Run; nil unless the member is stalled
}

// probe is a check that has been started.
type probe struct {
	done    func() bool // does not block
	timeout time.Duration
	err     error // reported if done is still false after timeout
}

// Run steps aside whenever the member stalls, until ctx ends.
func (d *Detector) Run(ctx context.Context) {
	for wait.Sleep(ctx, d.Election) {
		if late := d.lateProbe(ctx); late != nil {
			d.stayStalled(ctx, late)
		}
	}
}

// lateProbe runs the probes and returns the first that is late, or nil. The disk comes first,
// since it stops the apply loop as well.
func (d *Detector) lateProbe(ctx context.Context) *probe {
	for _, start := range []func() *probe{d.probeDisk, d.probeApply} {
		if p := start(); !d.inTime(ctx, p) && ctx.Err() == nil {
			return p
		}
	}
	return nil
}

// probeDisk writes one block, synced like the log. The timeout is 1.5 election timeouts: a leader whose
// log takes that long has already been replaced by the other members.
func (d *Detector) probeDisk() *probe {
	done := inBackground(func() { d.Dir.ProbeWrite(!d.NoFsync) })
	return &probe{done: done, timeout: d.Election * 3 / 2, err: errDisk}
}

// probeApply is done when one more entry has been applied, or none is waiting. It asks for progress
// and not for an empty backlog, so a member that is catching up passes. The timeout is three election
// timeouts, which leaves time for an expensive entry.
func (d *Detector) probeApply() *probe {
	server := d.Node.Server
	applied := server.AppliedIndex()
	idle := applied >= server.CommittedIndex()
	done := func() bool { return idle || server.AppliedIndex() > applied }
	return &probe{done: done, timeout: 3 * d.Election, err: errApply}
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

// inTime reports whether p is done within its timeout, and before ctx ends. It counts heartbeats
// instead of reading the clock, which keeps running while the process is stopped.
func (d *Detector) inTime(ctx context.Context, p *probe) bool {
	for left := p.timeout; !p.done(); left -= d.Heartbeat {
		if left <= 0 || !wait.Sleep(ctx, d.Heartbeat) {
			return false
		}
	}
	return true
}

// stayStalled returns when all probes are in time again. Until then, it keeps deciding whether to step aside.
func (d *Detector) stayStalled(ctx context.Context, late *probe) {
	began := time.Now()
	d.Node.SetStalled(true)
	defer d.Node.SetStalled(false)
	defer d.setStall(nil)

	// Disks that become slow together are noticed up to an election timeout apart. An election would take many slow syncs,
	// so a leader hands over only if it is still out of service at the next check, after that time.
	checkInterval := d.Election * 3 / 2
	since := began
	handedOver := func() bool { return true }
	for late != nil && ctx.Err() == nil {
		stall := &Stall{Err: late.err, Since: since, Aside: !d.majorityIsStalled(ctx)}
		wasAside := d.setStall(stall)

		// Raft may elect a stalled member again. With a hung disk, this succeeds only if etcd has
		// not written since.
		if wasAside && stall.Aside && d.Node.IsLeader() && handedOver() {
			handedOver = inBackground(d.Node.HandOver)
		}

		if d.inTime(ctx, &probe{done: late.done, timeout: checkInterval}) {
			late = d.lateProbe(ctx)
			since = time.Now() // the member is slow rather than hung, so a restart would not help
		}
	}

	if ctx.Err() == nil {
		d.Node.Log.Warn("the member is responding again", zap.Duration("after", time.Since(began)))
	}
}

// majorityIsStalled polls the voters. A sole voter is a majority by itself.
func (d *Detector) majorityIsStalled(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, d.Election)
	defer cancel()
	return d.Node.MajorityIsStalled(ctx)
}

// setStall records the member's state, which is nil if it is not stalled, and pauses or resumes the gate.
// It reports whether the member had already stepped aside.
func (d *Detector) setStall(now *Stall) (wasAside bool) {
	before := d.Current.Swap(now)
	wasAside = before != nil && before.Aside
	isAside := now != nil && now.Aside
	switch {
	case isAside && !wasAside:
		d.Gate.Pause()
	case wasAside && !isAside:
		d.Gate.Resume()
	}

	if now != nil && (before == nil || isAside != wasAside) {
		consequence := "; the member goes on serving, because no majority of the members is better off"
		if isAside {
			consequence = "; clients are sent to other members"
		}
		d.Node.Log.Error(now.Err.Error()+consequence, zap.String("path", d.Dir.Path()))
	}
	return wasAside
}

// Err returns why the member is stalled, or nil.
func (d *Detector) Err() error {
	if s := d.Current.Load(); s != nil {
		return s.Err
	}
	return nil
}

// stallPerGiB is how long a stall may last per GiB of the quota before the member asks to be restarted. A smaller
// quota counts as 1 GiB. It is twice what a defragmentation takes.
const stallPerGiB = 30 * time.Second

// CheckAlive returns an error if the member has been stalled for longer than any maintenance takes.
func (d *Detector) CheckAlive() error {
	s := d.Current.Load()
	if s == nil {
		return nil
	}
	lasted := time.Since(s.Since)
	if lasted.Seconds() < stallPerGiB.Seconds()*max(1, float64(d.Quota)/(1<<30)) {
		return nil
	}
	return fmt.Errorf("for %v, %w; restart the member", lasted.Round(time.Second), s.Err)
}
