//go:build linux || darwin

package supervisor

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Supported returns an error if commands cannot be run under a lock on this system.
func Supported() error { return nil }

// Forwarded returns the signals that are passed on to the command, or end the wait for a lock.
func Forwarded() []os.Signal {
	return []os.Signal{unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2}
}

// run is a command that runs under a lock.
type run struct {
	cfg     Config
	watch   watch
	keeper  *keeper
	gate    *gate // the process of the command after open has returned
	tty     *terminal
	output  output
	started bool // see Result
	lost    bool // the lock was lost before the command ended
	denied  bool // the group may not be signaled
	stopped int  // see Result
	rest    leftovers

	exited     time.Time // when the command was seen to have ended; zero before that
	askedToEnd bool      // a signal has asked for it, even if that came too late to stop the command
}

// lateSignalTime is how long after the command's exit a signal still counts as its possible cause. Whoever stops a
// whole service signals its processes one by one, and may reach the command first.
const lateSignalTime = 500 * time.Millisecond

// Run runs the command and returns when its whole group has ended. The lock must not be
// released before that. Run may be called only once in a process.
//
// It returns ErrNotFound, ErrNotExecutable, or another error if the command could not be
// started. In all these cases, nothing was run. If the result says that it has started, an
// error means that its status is lost. In any case, the caller releases the lock and then
// calls [Result.Flush].
func Run(cfg Config) (Result, error) {
	r := &run{cfg: cfg, watch: watch{lock: cfg.Lock, grace: cfg.Grace}, tty: openTerminal()}
	r.output.progress = cfg.Progress
	started := r.output.excuseStart()
	defer started()
	err := r.launch()
	if err == nil {
		err = r.supervise(started)
		r.started = err == nil
	}
	status, waitErr := r.finish()
	collectSignals(r.cfg.Signals, r.note)
	r.output.close()
	switch {
	case r.lost: // then this is the reason for any other error
		err = nil
	case err == nil:
		err = waitErr
	}
	return r.result(status), err
}

// launch performs all steps in the package comment except the last one.
func (r *run) launch() (err error) {
	if r.keeper, err = startKeeper(); err != nil {
		return fmt.Errorf("start the keeper: %w", err)
	}
	observed, err := r.output.observe(r.cfg)
	if err != nil {
		return fmt.Errorf("observe the output of the command: %w", err)
	}
	if r.gate, err = startGate(observed); err != nil {
		return fmt.Errorf("start a process: %w", err)
	}
	r.tty.claim()
	if err = r.keeper.arm(r.gate.group, r.still); err != nil {
		return fmt.Errorf("wait for the keeper: %w", err)
	}
	if wantedBy(r.cfg) {
		r.tty.giveTo(r.gate.group)
	}
	return nil
}

// still returns an error if it is too late to start the command.
func (r *run) still() error {
	if r.watch.poll() == hold {
		return nil
	}
	r.lost = true
	return errNearEnd
}

// change is a change of the command's state.
type change struct {
	stopped unix.Signal // the signal that stopped it; 0: it has ended
}

// supervise opens the gate and returns when the whole group has ended. It returns an
// error if the command could not be run. Signals are held back until the gate has become
// the command, because the gate does not handle them. At that moment, it calls started.
func (r *run) supervise(started func()) (err error) {
	changes, opened := make(chan change), make(chan error, 1)
	var waiting sync.WaitGroup
	waiting.Go(func() { reportChanges(int(r.gate.group), changes) })
	waiting.Go(func() { opened <- r.gate.open() })
	defer waiting.Wait()
	var signals <-chan os.Signal
	lost := r.cfg.Lock.Done()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for r.poll(); !r.rest.over(r.gate.group); r.poll() {
		timer.Reset(r.next())
		select {
		case err = <-opened:
			opened, signals = nil, r.cfg.Signals
			started()
		case s := <-signals:
			r.forward(s.(syscall.Signal))
		case <-r.tty.resizes:
			r.forward(unix.SIGWINCH)
		case <-r.tty.stops:
			r.forward(unix.SIGTSTP)
		case c := <-changes:
			r.poll()
			r.changed(c)
		case <-lost:
			lost = nil
		case <-timer.C:
		}
	}
	if opened != nil { // the gate has ended, so open returns
		err = <-opened
	}
	return err
}

// forward sends a signal to the group. It checks the lock first, because the signal may
// have arrived after a suspension.
func (r *run) forward(s unix.Signal) {
	r.poll()
	r.note(s)
	_ = r.gate.group.signal(s)
}

// note records a signal that asks the command to end.
func (r *run) note(s unix.Signal) {
	if !asksToEnd(s) {
		return
	}
	r.askedToEnd = true
	if r.exited.IsZero() || time.Since(r.exited) < lateSignalTime {
		r.stopped = int(s)
	}
}

// collectSignals handles all signals that have been sent to this process so far. The command's exit can
// overtake such a signal: systemd signals fencelock, and then the rest of the service.
func collectSignals(signals <-chan os.Signal, handle func(unix.Signal)) {
	awaitPendingSignals()
	for len(signals) > 0 {
		handle((<-signals).(syscall.Signal))
	}
}

// awaitPendingSignals waits until the signals that were sent to this process have reached their channels. It
// sends a harmless one after them. The kernel and Go both deliver the lowest number first, and that of SIGWINCH is higher.
func awaitPendingSignals() {
	marker := make(chan os.Signal, 1)
	signal.Notify(marker, unix.SIGWINCH)
	defer signal.Stop(marker)
	_ = unix.Kill(unix.Getpid(), unix.SIGWINCH)
	select {
	case <-marker:
	case <-time.After(ownSignalTime):
	}
}

func asksToEnd(s os.Signal) bool {
	return s == unix.SIGINT || s == unix.SIGTERM || s == unix.SIGHUP || s == unix.SIGQUIT
}

// reportChanges reports changes until the command has ended.
func reportChanges(pid int, changes chan<- change) {
	for {
		c, err := awaitChange(pid)
		changes <- c // after an error, the command counts as ended and is reaped
		if err != nil || c.stopped == 0 {
			return
		}
	}
}

// poll checks the lock, and terminates or kills the command if necessary.
func (r *run) poll() {
	r.output.poll()
	switch r.watch.poll() {
	case terminate:
		r.lost = r.lost || !r.rest.left()
		r.gate.group.terminate()
	case kill:
		r.lost = r.lost || !r.rest.left()
		err := r.gate.group.signal(unix.SIGKILL)
		r.denied = r.denied || !r.rest.killed && err == unix.EPERM // later, macOS also returns EPERM for dead processes
		r.rest.killed = true
	case hold:
	}
}

func (r *run) next() time.Duration { return min(r.watch.next(), r.rest.next(), r.output.next()) }

// changed handles a change of the command's state.
func (r *run) changed(c change) {
	if c.stopped == 0 {
		r.cfg.Exited()
		r.rest.begin(r.cfg.Grace)
		collectSignals(r.cfg.Signals, r.forward)
		r.exited = time.Now()
		return
	}
	if r.tty.fd < 0 {
		return
	}
	wants := r.tty.given || c.stopped == unix.SIGTTIN || c.stopped == unix.SIGTTOU
	if r.tty.given || !wants || !r.tty.foreground() {
		r.tty.suspend()
		r.poll()
	}
	if wants {
		r.tty.giveTo(r.gate.group)
	}
	_ = r.gate.group.signal(unix.SIGCONT)
}

// finish ends everything that was started, in the order given in the package comment.
func (r *run) finish() (status syscall.WaitStatus, err error) {
	r.tty.takeBack()
	if r.gate != nil {
		_ = r.gate.group.signal(unix.SIGKILL)
	}
	if r.keeper != nil {
		r.keeper.dismiss()
	}
	if r.gate != nil {
		status, err = r.gate.reap()
	}
	return status, err
}

// flush implements [Result.Flush].
func (r *run) flush() error {
	defer r.tty.close()
	hurry := r.lost || r.askedToEnd
	var timeout <-chan time.Time
	for {
		if hurry && timeout == nil {
			timeout = time.After(restTime)
		}
		select {
		case <-r.output.copied:
			return r.output.err()
		case <-timeout:
			return errors.New("some of the command's output is lost: it was not read in time")
		case s := <-r.cfg.Signals:
			hurry = hurry || asksToEnd(s)
		case <-r.tty.stops:
			r.tty.suspend()
		}
	}
}

func (r *run) result(status syscall.WaitStatus) Result {
	result := Result{Started: r.started, Code: status.ExitStatus(), Stopped: r.stopped, Notes: r.rest.notes, flush: r.flush}
	if status.Signaled() {
		result.Code = 128 + int(status.Signal())
	}
	if r.denied {
		result.Notes = append(result.Notes, "the command could not be killed: it runs with different privileges than fencelock (sudo?)")
	}
	if r.lost {
		result.Lost = errNearEnd
		if err := r.cfg.Lock.Err(); err != nil {
			result.Lost = err
		}
	}
	return result
}
