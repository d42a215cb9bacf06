package supervisor

import "golang.org/x/sys/unix"

// stateZombie is SZOMB of <sys/proc.h>.
const stateZombie = 5

// awaitChange waits until the process has ended, without reaping it, and returns reportExited. It does
// not report stops, because waitid cannot do so without reaping, nor reportKilled, which would change nothing.
func awaitChange(pid int) int {
	queue, err := unix.Kqueue()
	if err != nil {
		return reportExited
	}
	defer unix.Close(queue)

	exit := []unix.Kevent_t{{Fflags: unix.NOTE_EXIT}}
	unix.SetKevent(&exit[0], pid, unix.EVFILT_PROC, unix.EV_ADD|unix.EV_ONESHOT)
	for {
		if _, err := unix.Kevent(queue, exit, exit, nil); err != unix.EINTR { // ESRCH means that the process has already exited
			return reportExited
		}
	}
}

// Supported returns nil, because commands can always be run under a lock on macOS.
func Supported() error { return nil }

// adoptOrphans does nothing. macOS has no subreapers, so a tree is only its group.
func adoptOrphans() error { return nil }

func (t tree) terminate() { t.group.terminate() }

func (t tree) findAndKill() { t.group.kill() }

func (t tree) running() []process { return t.group.running() }

func (g group) running() (running []process) {
	procs, _ := unix.SysctlKinfoProcSlice("kern.proc.pgrp", int(g))
	for _, p := range procs {
		if p.Proc.P_stat != stateZombie {
			running = append(running, process{int(p.Proc.P_pid), unix.ByteSliceToString(p.Proc.P_comm[:])})
		}
	}
	return running
}

// signalEachThread does nothing. On macOS, signaling a single thread would take cgo.
func signalEachThread(unix.Signal, func()) {}

// foregroundOf returns the foreground group of a terminal. It fails if the descriptor is
// not this session's controlling terminal.
func foregroundOf(tty int) (group, error) {
	of, err := unix.IoctlGetInt(tty, unix.TIOCGPGRP)
	return group(of), err
}

// screen notices output on a terminal, by its modification time.
type screen struct {
	fd       int
	modified unix.Timespec
}

func watchScreen(fd int) (*screen, error) { return &screen{fd: fd}, nil }

// written reports whether there was output since the last call.
func (s *screen) written() bool {
	var stat unix.Stat_t
	if err := unix.Fstat(s.fd, &stat); err != nil || stat.Mtim == s.modified {
		return false
	}
	s.modified = stat.Mtim
	return true
}

func (*screen) close() {}
