//go:build linux || darwin

package supervisor

import (
	"time"

	"golang.org/x/sys/unix"
)

const (
	// restTime is how long processes that the command has left behind in its group may
	// take to end by themselves. For example, the tee of "> >(tee log)" has to read the
	// rest of its pipe.
	restTime = time.Second

	// restPollInterval is the interval at which they are checked.
	restPollInterval = 20 * time.Millisecond
)

// leftovers are processes that the command has left behind in its group. They must end
// before the lock is released: by themselves, by SIGTERM, or by SIGKILL.
type leftovers struct {
	termAt, killAt time.Time // zero while the command runs
	asked, killed  bool
	notes          []string
}

// begin is called when the command has ended.
func (l *leftovers) begin(grace time.Duration) {
	l.termAt = time.Now().Add(restTime)
	l.killAt = l.termAt.Add(grace)
}

// left reports whether the command has ended.
func (l *leftovers) left() bool { return !l.termAt.IsZero() }

// over reports whether the command and its leftovers have ended. It gives up on processes
// that do not end even after SIGKILL.
func (l *leftovers) over(g group) bool {
	now := time.Now()
	switch {
	case !l.left():
		return false
	case !g.alive(), now.After(l.killAt.Add(restTime)):
		return true
	case l.killed:
	case now.After(l.killAt):
		_ = g.signal(unix.SIGKILL)
		l.killed = true
	case now.After(l.termAt) && !l.asked:
		l.asked = true
		l.notes = append(l.notes, "the command left processes behind in its process group; terminating them before the lock is released")
		g.terminate()
	}
	return false
}

// next returns the time until the next check.
func (l *leftovers) next() time.Duration {
	if l.left() {
		return restPollInterval
	}
	return pollInterval
}
