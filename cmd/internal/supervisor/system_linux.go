package supervisor

import (
	"unsafe"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// These are the codes of a siginfo for a child that has exited or stopped, from <signal.h>.
const (
	cldExited  = 1
	cldStopped = 5
)

// childInfo is the part of a siginfo_t that describes a child.
type childInfo struct {
	_      [3]int32 // signal, errno, code
	_      [0]uintptr
	pid    int32
	_      int32 // uid
	status int32
}

// awaitChange waits until the process has stopped or ended, and returns the reaper's report
// of that. It does not reap the process, but it reaps other children in the meantime.
func awaitChange(pid int) int {
	for {
		var info unix.Siginfo
		err := unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WSTOPPED|unix.WNOWAIT, nil)
		child := (*childInfo)(unsafe.Pointer(&info))
		switch {
		case err == unix.EINTR:
		case err != nil:
			return reportExited
		case int(child.pid) != pid:
			_ = unix.Waitid(unix.P_PID, int(child.pid), nil, unix.WEXITED|unix.WSTOPPED|unix.WNOHANG, nil)
		case info.Code == cldExited:
			return reportExited
		case info.Code != cldStopped:
			return reportKilled
		default:
			// Consume the stop, or it would be reported again.
			_ = unix.Waitid(unix.P_PID, pid, nil, unix.WSTOPPED|unix.WNOHANG, nil)
			return int(child.status)
		}
	}
}

// signalEachThread sends a signal to each thread of this process in turn, and calls await after each.
func signalEachThread(s unix.Signal, await func()) {
	pid := unix.Getpid()
	threads, _ := procfs.AllThreads(pid) // without /proc, fencelock could not have started the reaper
	for _, thread := range threads {
		if unix.Tgkill(pid, thread.PID, s) == nil {
			await()
		}
	}
}

// foregroundOf returns the foreground group of a terminal. It fails if the descriptor is
// not this session's controlling terminal.
func foregroundOf(tty int) (group, error) {
	of, err := unix.IoctlGetUint32(tty, unix.TIOCGPGRP)
	return group(of), err
}

// screen notices output on a terminal. After each write, the kernel wakes anything waiting for the terminal to become writable,
// and an edge-triggered epoll remembers that. The terminal's modification time would not do, because it advances only
// every 8 s. Nor would inotify, which needs a permission that a user does not have after su.
type screen struct{ epoll int }

func watchScreen(fd int) (*screen, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLOUT | unix.EPOLLET}); err != nil {
		unix.Close(epoll)
		return nil, err
	}
	return &screen{epoll: epoll}, nil
}

// written reports whether there was output since the last call.
func (s *screen) written() bool {
	n, _ := unix.EpollWait(s.epoll, make([]unix.EpollEvent, 1), 0)
	return n > 0
}

func (s *screen) close() { unix.Close(s.epoll) }
