package servers

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const supported = true

// command returns a process in the server's directory that ends when this process dies.
func (s *Server) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Dir = s.at.Folder
	// The server gets its own process group, so that Ctrl-C reaches only the program that started it.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: s.kind.orphaned, Setpgid: true}
	if os.Geteuid() == 0 && !s.kind.keepUser {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	return cmd
}

// nobody is the user for servers if root runs the tests.
const nobody = 65534

// handOver changes the owner of a directory to the servers' user.
func handOver(folder string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	return os.Chown(folder, nobody, nobody)
}

// releaseSegment marks a System V segment for removal. It stays usable until the last process has detached from it.
func releaseSegment(id int) error {
	_, err := unix.SysvShmCtl(id, unix.IPC_RMID, nil)
	return os.NewSyscallError("shmctl", err)
}

func alive(pid int) bool { return !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) }

// kill kills the process and its children, which PostgreSQL puts into separate sessions, and waits
// for the process to exit. It is no error if the process has already exited.
func (p *process) kill() error {
	err := p.pause() // keep the process from starting more children
	if err == nil {
		err = p.signalAll(syscall.SIGKILL)
	}
	if errors.Is(err, os.ErrProcessDone) {
		err = nil
	}
	if err == nil {
		<-p.exited
	}
	return err
}

// pause stops the process first, so that it starts no new children, and then its children.
func (p *process) pause() error {
	if err := p.signal(syscall.SIGSTOP); err != nil {
		return err
	}
	return p.signalAll(syscall.SIGSTOP)
}

// signalAll sends a signal to the child processes, then to the process.
func (p *process) signalAll(sig syscall.Signal) error {
	pid := p.cmd.Process.Pid
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
	for _, child := range strings.Fields(string(children)) {
		if n, err := strconv.Atoi(child); err == nil {
			_ = syscall.Kill(n, sig) // the child may have just exited
		}
	}
	return p.signal(sig)
}

func (p *process) resume() error { return p.signalAll(syscall.SIGCONT) }
