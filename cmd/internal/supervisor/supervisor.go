package supervisor

import (
	"errors"
	"os"
	"syscall"
	"time"
)

// These are the names of the hidden commands that run [Launcher] and [Reaper]. The program
// starts itself with them.
const (
	LauncherCommand = "__launcher"
	ReaperCommand   = "__reaper"
)

var (
	// ErrNotFound means that the command does not exist. Nothing was run.
	ErrNotFound = errors.New("command not found")

	// ErrNotExecutable means that the command exists, but cannot be run. Nothing was run.
	ErrNotExecutable = errors.New("command cannot be executed")

	// errNearEnd is the reason for a loss that was declared before the deadline.
	errNearEnd = errors.New("considered lost, because the session could not be renewed and was about to expire")
)

// Command is a program to run.
type Command struct {
	Path string   // the path of the executable
	Args []string // the command's name, as given, and its arguments

	// LacksInterpreter means that Resolve found a script whose interpreter could not be run. It may yet be installed.
	LacksInterpreter bool
}

// Holding is a lock that is held, such as a *client.Lock.
type Holding interface {
	Done() <-chan struct{} // closed when the lock is no longer held
	Err() error            // nil while the lock is held
	Deadline() time.Time   // when the lock expires unless it is renewed
}

// Config says what to run, and under which lock.
type Config struct {
	Command Command
	Env     []string // in the format of os.Environ
	Lock    Holding
	Grace   time.Duration // time between SIGTERM and SIGKILL, see [Grace]; also for leftover processes

	// Overdue returns an error once the command has reached a limit, and the command is then stopped. The lock
	// must stay held until Run returns. Overdue is called after the lock's Err, and must not block.
	Overdue func() error

	// Signals are forwarded to the command. See [Forwarded].
	Signals <-chan os.Signal

	// AwaitLateSignal makes Run wait until half a second after an exit with code 0, in case a signal has reached the
	// command first and is still on its way to fencelock. See [Result.Stopped].
	AwaitLateSignal bool

	// These become the command's standard files. They are inherited, except that with
	// Progress, those that are neither regular files nor terminals are copied through pipes.
	Stdin, Stdout, Stderr *os.File

	// Progress, if non-nil, is called while the command is being started, and whenever output from
	// the command has reached Stdout or Stderr. It must not block, and must be safe for concurrent use.
	Progress func()

	// Exited is called as soon as the command has ended. Run returns within Grace plus a few seconds,
	// once the command's leftover processes have ended, too. Exited must not block.
	Exited func()
}

// Result describes how a command ended.
type Result struct {
	Started bool     // if false, nothing was run
	Code    int      // the exit code, or 128+n if signal n killed the command
	Lost    error    // why the lock was lost, counted as lost, or overdue before the command ended; else nil
	Stopped int      // the number of the last signal that asked fencelock to end, before or just after the command ended; else 0
	Notes   []string // other messages for the user

	Interrupt Interrupt // the signal that killed the command; zero if it ended in another way, or if Lost is set
	GotSIGINT bool      // fencelock has forwarded SIGINT while the command was running

	flush func(hurry <-chan struct{}) error
}

// Interrupt is a SIGINT or SIGQUIT that fencelock's caller must be told about. The zero value means that there was none.
type Interrupt struct {
	Signal       syscall.Signal
	FromTerminal bool // the command had the terminal, so the rest of fencelock's group has missed the signal
}

// Flush waits until the rest of the command's output has been passed on. It returns an error if some output is lost, in
// which case the run has failed, whatever its exit code. Flush waits for a slow reader indefinitely, but for only a second
// after a signal, after the loss of the lock, or once hurry is closed. hurry may be nil.
func (r Result) Flush(hurry <-chan struct{}) error {
	if r.flush == nil {
		return nil
	}
	return r.flush(hurry)
}
