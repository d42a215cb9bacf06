//go:build linux || darwin

package supervisor

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// launcher is fencelock's side of the process that becomes the command.
type launcher struct {
	path   string   // the path of the command's executable
	socket *os.File // tells the launcher to continue; closed when the launcher has become the command
}

// proceed tells the launcher to become the command. It returns the error of exec, or nil
// once exec has succeeded or the launcher has died.
func (l *launcher) proceed() error {
	_, _ = l.socket.Write([]byte{'\n'})
	answer, _ := io.ReadAll(l.socket)
	number, err := strconv.Atoi(string(answer))
	if err != nil {
		return nil
	}

	errno := syscall.Errno(number)
	kind := ErrNotExecutable
	if errors.Is(errno, unix.ENOENT) {
		kind = ErrNotFound
	}
	if line, _, _ := strings.Cut(beginningOf(l.path), "\n"); strings.HasPrefix(line, "#!") {
		return fmt.Errorf("%w: run %q: %w; check the interpreter in its first line, %q", kind, l.path, errno, line)
	}
	return fmt.Errorf("%w: run %q: %w", kind, l.path, errno)
}

// beginningOf returns the bytes by which the kernel recognizes a file's format, or "" if they cannot be read.
func beginningOf(path string) string {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // a named pipe must not block
	if err != nil {
		return ""
	}
	defer file.Close()

	buffer := make([]byte, 256)
	n, _ := file.ReadAt(buffer, 0)
	return string(buffer[:n])
}

// Launcher is the main function of the hidden command that becomes the user's command. Its
// arguments are a descriptor, a path, and the command's arguments. It returns only if the
// command could not be run; fencelock has received the error by then.
func Launcher(args []string) error {
	if len(args) < 3 {
		return errInternal
	}
	fd, err := strconv.Atoi(args[0])
	if err != nil {
		return err
	}

	unix.CloseOnExec(fd)
	socket := os.NewFile(uintptr(fd), "fencelock")
	if _, err := io.ReadFull(socket, make([]byte, 1)); err != nil {
		return errors.New("fencelock exited before the command started")
	}

	err = execute(args[1], args[2:])
	if errno := syscall.Errno(0); errors.As(err, &errno) {
		_, err = socket.WriteString(strconv.Itoa(int(errno)))
	}
	return err
}

// execute replaces this process with the command. Like execvp, it runs files of an
// unknown format as shell scripts, except for a binary that is damaged or built for another machine.
func execute(path string, args []string) error {
	err := syscall.Exec(path, args, os.Environ())
	if errors.Is(err, unix.ENOEXEC) && !strings.HasPrefix(beginningOf(path), "\x7fELF") {
		return syscall.Exec("/bin/sh", append([]string{"/bin/sh", path}, args[1:]...), os.Environ())
	}
	return err
}
