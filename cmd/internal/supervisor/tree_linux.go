package supervisor

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Supported returns an error if commands cannot be run under a lock, because /proc does not list this PID namespace.
func Supported() error {
	const cure = `mount one of its own, as "unshare --mount-proc" does`
	self, err := procfs.Self()
	if err != nil {
		return fmt.Errorf("/proc does not list this PID namespace, so a command's processes could not be stopped; %s: %w", cure, err)
	}

	// The IDs may be equal by chance. NSpid has one for each namespace from that of /proc down to ours, if the kernel reports it.
	status, _ := self.NewStatus()
	if self.PID != os.Getpid() || len(status.NSpids) > 1 {
		return errors.New("/proc belongs to another PID namespace, so a command's processes could not be stopped; " + cure)
	}
	return nil
}

// adoptOrphans makes this process the parent of its descendants when they lose their own.
func adoptOrphans() error { return unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) }

// descendants returns the processes of the tree, including zombies. It starts from the group, too,
// in case the reaper has died.
func (t tree) descendants() (found []procfs.ProcStat) {
	children := map[int][]procfs.ProcStat{}
	all, _ := procfs.AllProcs() // without /proc, fencelock could not have started the reaper
	for _, p := range all {
		switch stat, err := p.Stat(); {
		case err != nil: // the process has just exited
		case stat.PPID == t.reaper, stat.PGRP == int(t.group):
			found = append(found, stat)
		default:
			children[stat.PPID] = append(children[stat.PPID], stat)
		}
	}

	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i].PID]...)
	}
	return found
}

// terminate signals the group, and the processes outside it whose parent is in the group or has ended. It is up to them to pass
// the signal on. timeout(1) and a nested fencelock do so, and a second SIGTERM would abort the cleanup of their commands.
func (t tree) terminate() {
	descendants := t.descendants()
	parents := map[int]bool{t.reaper: true}
	for _, p := range descendants {
		parents[p.PID] = p.PGRP == int(t.group)
	}

	t.group.terminate()
	for _, p := range descendants {
		if p.PGRP == int(t.group) || !parents[p.PPID] {
			continue
		}

		handle, _ := os.FindProcess(p.PID) // opens a pidfd, and never fails on Unix
		if now, err := statOf(p.PID); err == nil && now.Starttime == p.Starttime {
			_ = handle.Signal(unix.SIGTERM)
			_ = handle.Signal(unix.SIGCONT)
		}
		_ = handle.Release()
	}
}

// findAndKill kills whole groups where it can, because a process cannot escape that by forking. A group is known to
// contain only descendants if a descendant leads it, or if it is in a session that a descendant has created.
func (t tree) findAndKill() {
	descendants := t.descendants()
	inTree := map[int]bool{}
	for _, p := range descendants {
		inTree[p.PID] = true
	}
	session, _ := unix.Getsid(0)

	t.group.kill()
	signaled := map[int]bool{int(t.group): true}
	for _, p := range descendants {
		if signaled[p.PGRP] {
			continue
		}

		handle, _ := os.FindProcess(p.PID) // opens a pidfd, and never fails on Unix
		switch now, err := statOf(p.PID); {
		case err != nil, now.Starttime != p.Starttime: // the process has exited, and its ID may have been reused
		case now.PGRP > 1 && (inTree[now.PGRP] || now.Session != session): // kill(2) gives 0 and -1 special meanings
			if !signaled[now.PGRP] {
				signaled[now.PGRP] = true
				group(now.PGRP).kill()
			}
		default:
			_ = handle.Kill()
		}
		_ = handle.Release()
	}
}

// running looks twice if it finds nothing, because a scan of /proc misses a process whose parent forks and exits
// in the meantime. Such a parent is a new zombie in the second scan: the reaper reaps nothing after the command's end.
func (t tree) running() []process {
	first := t.descendants()
	if running := runningOf(first); len(running) > 0 {
		return running
	}

	seen := map[int]bool{}
	for _, p := range first {
		seen[p.PID] = true
	}
	var running []process
	for _, p := range t.descendants() {
		if !seen[p.PID] {
			running = append(running, process{p.PID, p.Comm})
		}
	}
	return running
}

func (g group) running() []process {
	var procs []procfs.ProcStat
	all, _ := procfs.AllProcs()
	for _, p := range all {
		if of, err := unix.Getpgid(p.PID); err != nil || of != int(g) { // much cheaper than reading its file
			continue
		}
		if stat, err := p.Stat(); err == nil {
			procs = append(procs, stat)
		}
	}
	return runningOf(procs)
}

// runningOf leaves out the zombies. A process whose first thread has ended looks like one, but has other threads.
func runningOf(all []procfs.ProcStat) (running []process) {
	for _, p := range all {
		if !slices.Contains([]string{"Z", "X"}, p.State) || p.NumThreads > 1 {
			running = append(running, process{p.PID, p.Comm})
		}
	}
	return running
}

func statOf(pid int) (procfs.ProcStat, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcStat{}, err
	}
	return p.Stat()
}
