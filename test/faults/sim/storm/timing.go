//go:build sim

package main

import (
	"math"
	"time"
)

// Operators change --heartbeat and --election one member at a time, so no promise may depend on their being equal.
// A new cluster refuses timings that differ. So with -timings=mixed, all members begin with a long election timeout,
// and each chooses anew whenever it restarts. The followers restart first, which leaves the most dangerous leader: one
// that is slower to step down than the others are to replace it. No election timeout is below a second, because
// real members refuse that.
//
// The checks that bound a delay then allow for the slowest member of the whole run. Those that look for two holders
// go by the holders' own deadlines, so they are as strict as ever.

const (
	defaultHeartbeat = 100 * time.Millisecond
	defaultElection  = time.Second
	slowElection     = 5 * time.Second
)

// chooseTiming returns the timing for the life that a member is about to begin.
func (w *world) chooseTiming(m *memberHost) (heartbeat, election time.Duration) {
	if w.timings != "mixed" || m.lives == 1 {
		return defaultHeartbeat, w.longestElection()
	}

	election = pick(defaultElection, defaultElection, pick(1500*time.Millisecond, 3*time.Second), slowElection)
	heartbeat = pick(defaultHeartbeat, election/10)
	w.note("", "%s restarts with --heartbeat %v --election %v", m.name, heartbeat, election)
	// sim:reached members: a fault restarts one, which chooses a new timing; if w.injecting
	return heartbeat, election
}

// restartFollowers makes the timings differ, even if the seed has no fault that restarts a member.
func (w *world) restartFollowers() {
	for _, m := range w.members {
		if m != w.leader() {
			w.restart(victim{member: m}, 0, nil)
		}
	}
}

// longestElection returns the longest election timeout that a member has in this run.
func (w *world) longestElection() time.Duration {
	if w.timings == "mixed" {
		return slowElection
	}
	return defaultElection
}

// longestTTL returns the longest TTL that a session may be granted. A member raises a short TTL to
// 1.5 election timeouts, in whole seconds.
func (w *world) longestTTL() time.Duration {
	return max(w.ttl, time.Duration(math.Ceil(1.5*w.longestElection().Seconds()))*time.Second)
}
