//go:build linux || darwin

package supervisor

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

var (
	errInternal   = errors.New("this command is for fencelock's own use")
	errKeeperDied = errors.New("the keeper, which is the command's parent process, has died")
)

// The keeper reports the end of the command with one of these numbers, and a stop with the number of its signal.
const (
	reportExited = 0
	reportKilled = -1 // it has died of a signal
)

// keeper is fencelock's side of the command's parent process.
type keeper struct {
	cmd  *exec.Cmd
	line *os.File // closed when fencelock ends

	// reports has the numbers that the keeper writes to the line, and is closed when the keeper has ended.
	// They are the group's ID, each stop of the command, its end, and, on request, its wait status.
	reports chan int
}

// startKeeper starts the keeper, which starts the gate. The keeper has a group of its own,
// so that signals for fencelock's group do not reach it. It stays in the session, because
// the command could not use the terminal otherwise.
//
// The keeper, and later the command, inherits all descriptors that fencelock got from its
// caller, under the same numbers (make's job server, systemd's sockets). Of fencelock's own
// descriptors, it gets only the ends of the two lines. No other process may be started at
// the same time, because it would inherit them, too.
func startKeeper(cfg Config) (*keeper, *gate, error) {
	path, err := self()
	if err != nil {
		return nil, nil, err
	}
	toKeeper, keeperEnd, err := socketPair()
	if err != nil {
		return nil, nil, err
	}
	defer keeperEnd.Close()
	toGate, gateEnd, err := socketPair()
	if err != nil {
		toKeeper.Close()
		return nil, nil, err
	}
	defer gateEnd.Close()
	args := []string{"lock-keeper", KeeperCommand, fmt.Sprint(keeperEnd.Fd()), fmt.Sprint(gateEnd.Fd()), cfg.Command.Path}
	cmd := &exec.Cmd{
		Path:        path,
		Args:        append(args, cfg.Command.Args...),
		Env:         cfg.Env,
		Stdin:       cfg.Stdin,
		Stdout:      cfg.Stdout,
		Stderr:      cfg.Stderr,
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true},
	}
	if err := cmd.Start(); err != nil {
		toKeeper.Close()
		toGate.Close()
		return nil, nil, err
	}
	k := &keeper{cmd: cmd, line: toKeeper, reports: make(chan int)}
	go k.readReports()
	return k, &gate{path: cfg.Command.Path, line: toGate}, nil
}

func (k *keeper) readReports() {
	defer close(k.reports)
	for lines := bufio.NewScanner(k.line); lines.Scan(); {
		number, err := strconv.Atoi(lines.Text())
		if err != nil {
			return
		}
		k.reports <- number
	}
}

// awaitGroup waits for the ID of the command's group while still returns nil.
func (k *keeper) awaitGroup(still func() error) (group, error) {
	for {
		select {
		case id, alive := <-k.reports:
			if !alive {
				return 0, errKeeperDied
			}
			return group(id), nil
		case <-time.After(pollInterval):
			if err := still(); err != nil {
				return 0, err
			}
		}
	}
}

// reap returns the status of a command that has ended. Afterwards the kernel may reuse the group's ID.
func (k *keeper) reap() (syscall.WaitStatus, error) {
	_, _ = k.line.Write([]byte{'\n'}) // if that fails, reports is closed
	status, alive := <-k.reports
	if !alive {
		return 0, errKeeperDied
	}
	return syscall.WaitStatus(status), nil
}

// dismiss kills the keeper before it closes the line, so that the keeper kills nothing.
func (k *keeper) dismiss() {
	_ = k.cmd.Process.Kill()
	_ = k.cmd.Wait() // it was killed, unless it had just exited
	k.line.Close()
	for range k.reports {
	}
}

// Keeper runs in the keeper, the hidden command that is the parent of the user's command.
// Its arguments are a descriptor, followed by those of [Gate]. It returns when it has
// reported the command's status, or when fencelock has died and the command was killed.
func Keeper(args []string) error {
	if len(args) < 4 {
		return errInternal
	}
	fd, err := strconv.Atoi(args[0])
	if err != nil {
		return errInternal
	}
	unix.CloseOnExec(fd)
	line := os.NewFile(uintptr(fd), "fencelock")
	if err := adoptOrphans(); err != nil {
		return fmt.Errorf("become a subreaper: %w", err)
	}
	leader, err := startGate(args[1:])
	if err != nil {
		return fmt.Errorf("start a process: %w", err)
	}
	// Any earlier, and the command would inherit this.
	signal.Ignore(append(Forwarded(), unix.SIGPIPE, unix.SIGTSTP, unix.SIGTTOU)...)

	fmt.Fprintln(line, leader)
	go reportChanges(leader, line) // ends with the command or with this process
	if _, err := line.Read(make([]byte, 1)); err != nil {
		return killAll(tree{keeper: os.Getpid(), group: group(leader)})
	}
	var status syscall.WaitStatus
	if _, err := syscall.Wait4(leader, &status, 0, nil); err != nil {
		return fmt.Errorf("wait for the command: %w", err)
	}
	_, err = fmt.Fprintln(line, int(status))
	return err
}

// startGate starts the gate in a group of its own, passes its end of the line on to it, and returns its process ID.
func startGate(args []string) (int, error) {
	fd, err := strconv.Atoi(args[0])
	if err != nil {
		return 0, errInternal
	}
	defer unix.Close(fd)
	path, err := self()
	if err != nil {
		return 0, err
	}
	return syscall.ForkExec(path, append([]string{"fencelock", GateCommand}, args...), &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setpgid: true},
	})
}

// reportChanges reports each stop of the command, and its end.
func reportChanges(pid int, line *os.File) {
	for {
		report := awaitChange(pid)
		fmt.Fprintln(line, report)
		if report == reportExited || report == reportKilled {
			return
		}
	}
}

// killAll kills processes until none is running, for at most killTime.
func killAll(all processes) error {
	for end := time.Now().Add(killTime); ; time.Sleep(restPollInterval) {
		all.kill()
		running := all.running()
		if len(running) == 0 {
			return nil
		}
		if time.Now().After(end) {
			return errors.New(describeSurvivors(running))
		}
	}
}
