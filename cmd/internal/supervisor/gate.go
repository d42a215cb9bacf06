//go:build linux || darwin

package supervisor

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// gate is fencelock's side of the process that becomes the command.
type gate struct {
	path string   // of the command
	line *os.File // tells the gate to continue; closed when the gate has become the command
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
		return fmt.Errorf("%w: run %q: %w", ErrNotFound, g.path, errno)
	}
	return fmt.Errorf("%w: run %q: %w", ErrNotExecutable, g.path, errno)
}

// Gate runs in the gate, the hidden command that becomes the user's command. Its
// arguments are a descriptor, a path, and the command's arguments. It returns only if the
// command could not be run; fencelock has received the error by then.
func Gate(args []string) error {
	if len(args) < 3 {
		return errInternal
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
