//go:build linux || darwin

package supervisor

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// keeper is the process that kills the group if fencelock dies.
type keeper struct {
	cmd  *exec.Cmd
	line *os.File // the other end is the keeper's standard input; closed when fencelock ends
}

// startKeeper starts the keeper in its own session, so that signals for fencelock's group
// or terminal do not reach it. The keeper has no other open files: a pipe that fencelock
// or the command writes to is closed without waiting for it.
func startKeeper() (*keeper, error) {
	path, err := self()
	if err != nil {
		return nil, err
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	cmd := &exec.Cmd{
		Path:        path,
		Args:        []string{"lock-keeper", KeeperCommand},
		Dir:         "/",
		Stdin:       theirs,
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if err := cmd.Start(); err != nil {
		ours.Close()
		return nil, err
	}
	return &keeper{cmd: cmd, line: ours}, nil
}

// arm sends the group's ID to the keeper, and waits for the confirmation while still
// returns nil.
func (k *keeper) arm(g group, still func() error) error {
	if _, err := fmt.Fprintln(k.line, int(g)); err != nil {
		return err
	}
	for {
		if err := k.line.SetReadDeadline(time.Now().Add(pollInterval)); err != nil {
			return err
		}
		_, err := io.ReadFull(k.line, make([]byte, 1))
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		if err := still(); err != nil {
			return err
		}
	}
}

// dismiss kills the keeper before it closes the line, so that the keeper does not kill
// the group.
func (k *keeper) dismiss() {
	_ = k.cmd.Process.Kill()
	_ = k.cmd.Wait() // always an error: it was killed
	k.line.Close()
}

// Keeper runs in the keeper, the hidden command at the other end of the line. It returns
// when fencelock has died and the group, if it has received one, was killed.
func Keeper(line *os.File) error {
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2, unix.SIGPIPE)
	reader := bufio.NewReader(line)
	text, err := reader.ReadString('\n')
	if errors.Is(err, io.EOF) {
		return nil
	}
	number, err := strconv.Atoi(strings.TrimSuffix(text, "\n"))
	if err != nil || number <= 1 { // for kill(2), 0 and -1 stand for many processes
		return fmt.Errorf("this command is for fencelock's own use: group %q", text)
	}
	if _, err := line.Write([]byte{'\n'}); err != nil {
		return err
	}
	_, _ = io.Copy(io.Discard, reader) // any result means that fencelock has ended
	return group(number).signal(unix.SIGKILL)
}
