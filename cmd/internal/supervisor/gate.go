//go:build linux || darwin

package supervisor

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// gate is the process that becomes the command.
type gate struct {
	group group
	cmd   *exec.Cmd
	line  *os.File // tells the gate to continue; closed when the gate has become the command
}

// startGate starts the gate in a group of its own. The gate, and later the command,
// inherits all descriptors that fencelock got from its caller, under the same numbers
// (make's job server, systemd's sockets). Of fencelock's own descriptors, it gets only
// its end of the line, which the exec closes.
//
// No other process may be started at the same time, because it would inherit that end,
// too.
func startGate(cfg Config) (*gate, error) {
	path, err := self()
	if err != nil {
		return nil, err
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	fd := int(theirs.Fd())
	cmd := &exec.Cmd{
		Path:        path,
		Args:        append([]string{"fencelock", GateCommand, strconv.Itoa(fd), cfg.Command.Path}, cfg.Command.Args...),
		Env:         cfg.Env,
		Stdin:       cfg.Stdin,
		Stdout:      cfg.Stdout,
		Stderr:      cfg.Stderr,
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true},
	}
	if _, err = unix.FcntlInt(uintptr(fd), unix.F_SETFD, 0); err == nil {
		err = cmd.Start()
	}
	if err != nil {
		ours.Close()
		return nil, err
	}
	return &gate{group: group(cmd.Process.Pid), cmd: cmd, line: ours}, nil
}

// open lets the gate become the command. It returns nil when that has happened or the
// gate has died, or the error of exec.
func (g *gate) open() error {
	_, _ = g.line.Write([]byte{'\n'})
	answer, _ := io.ReadAll(g.line)
	number, err := strconv.Atoi(string(answer))
	if err != nil {
		return nil
	}
	errno := syscall.Errno(number)
	if errors.Is(errno, unix.ENOENT) {
		return fmt.Errorf("%w: run %q: %w", ErrNotFound, g.cmd.Args[3], errno)
	}
	return fmt.Errorf("%w: run %q: %w", ErrNotExecutable, g.cmd.Args[3], errno)
}

// reap returns the leader's status. Afterwards the kernel may reuse the group's number.
func (g *gate) reap() (syscall.WaitStatus, error) {
	g.line.Close()
	err := g.cmd.Wait()
	if g.cmd.ProcessState == nil {
		return 0, fmt.Errorf("wait for the command: %w", err)
	}
	return g.cmd.ProcessState.Sys().(syscall.WaitStatus), nil
}

// Gate runs in the gate, the hidden command that becomes the user's command. Its
// arguments are a descriptor, a path, and the command's arguments. It returns only if the
// command could not be run; fencelock has received the error by then.
func Gate(args []string) error {
	if len(args) < 3 {
		return errors.New("this command is for fencelock's own use")
	}
	fd, err := strconv.Atoi(args[0])
	if err != nil {
		return err
	}
	unix.CloseOnExec(fd)
	line := os.NewFile(uintptr(fd), "fencelock")
	if _, err := io.ReadFull(line, make([]byte, 1)); err != nil {
		return errors.New("fencelock exited before the command started")
	}
	err = execute(args[1], args[2:])
	if errno := syscall.Errno(0); errors.As(err, &errno) {
		_, err = line.WriteString(strconv.Itoa(int(errno)))
	}
	return err
}

// execute replaces this process with the command. Like execvp, it runs files of an
// unknown format as shell scripts.
func execute(path string, args []string) error {
	err := syscall.Exec(path, args, os.Environ())
	if errors.Is(err, unix.ENOEXEC) {
		return syscall.Exec("/bin/sh", append([]string{"/bin/sh", path}, args[1:]...), os.Environ())
	}
	return err
}
