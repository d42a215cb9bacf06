//go:build linux || darwin

package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// screenLook is the interval at which a terminal is checked for output.
	screenLook = 20 * time.Millisecond

	// startTime is how long fencelock may take to start the command, on a busy machine, before that counts as silence.
	startTime = 10 * time.Second

	// pipeSize is the most that a pipe holds, unless a privileged process has enlarged it.
	pipeSize = 1 << 20
)

// output reports the command's output as progress. The package comment says how. The zero value reports nothing.
type output struct {
	progress func()
	screens  []*screen
	relays   []*relay
	copying  sync.WaitGroup
}

// observe begins to observe the output of the command, and returns the configuration with which to start it.
func (o *output) observe(cfg Config) (_ Config, err error) {
	if o.progress == nil {
		return cfg, nil
	}
	together := sameFile(cfg.Stdout, cfg.Stderr)
	if cfg.Stdout, err = o.add(cfg.Stdout); err != nil {
		return cfg, err
	}
	if together && len(o.relays) > 0 { // two pipes would lose the order
		cfg.Stderr = cfg.Stdout
		return cfg, nil
	}
	cfg.Stderr, err = o.add(cfg.Stderr)
	return cfg, err
}

func sameFile(a, b *os.File) bool {
	infoA, errA := a.Stat()
	infoB, errB := b.Stat()
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// add observes what is written to a file, and returns the file that the command gets in its place.
func (o *output) add(file *os.File) (*os.File, error) {
	if fd := int(file.Fd()); term.IsTerminal(fd) {
		s, err := watchScreen(fd)
		if err != nil {
			return nil, err
		}
		o.screens = append(o.screens, s)
		return file, nil
	}
	r, err := newRelay(file)
	if err != nil {
		return nil, err
	}
	o.relays = append(o.relays, r)
	o.copying.Go(func() { r.err = r.copy(o.progress) })
	return r.input, nil
}

// excuse reports progress for a time in which the command cannot write, because it has not started or has ended.
func (o *output) excuse() {
	if o.progress != nil {
		o.progress()
	}
}

// excuseStart reports progress until started is called, because the start of the keeper and the gate is not the
// command's silence. It stops after startTime: the exec of a file on a dead network disk hangs, too.
func (o *output) excuseStart() (started func()) {
	o.excuse()
	ctx, cancel := context.WithTimeout(context.Background(), startTime)
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for wait.Sleep(ctx, lookEvery) {
			o.excuse()
		}
	})
	return func() {
		cancel()
		reporter.Wait()
		o.excuse()
	}
}

// look reports progress if a terminal has shown something, or if output waits for its reader.
func (o *output) look() {
	for _, s := range o.screens {
		if s.written() || !writable(s.fd) {
			o.progress()
		}
	}
	for _, r := range o.relays {
		if r.writing.Load() {
			o.progress()
		}
	}
}

// next returns the time until the next check.
func (o *output) next() time.Duration {
	if len(o.screens) > 0 {
		return screenLook
	}
	return lookEvery
}

// writable reports false if a write to the terminal would block, as after Ctrl-S. On macOS, poll does not work with terminals.
func writable(fd int) bool {
	var set unix.FdSet
	set.Set(fd)
	n, err := unix.Select(fd+1, nil, &set, nil, &unix.Timeval{})
	return n > 0 || err != nil
}

// close is called when the group has ended. The channel receives the result when the rest of the output has been passed on.
// That takes as long as the reader likes, so the caller may give up, and leave the goroutines to the end of the process.
func (o *output) close() <-chan error {
	for _, s := range o.screens {
		s.close()
	}
	o.screens = nil
	for _, r := range o.relays {
		r.input.Close()
		_ = r.pipe.SetReadDeadline(time.Now()) // fails if the relay has ended already
	}
	result := make(chan error, 1)
	go func() {
		o.copying.Wait()
		var err error
		for _, r := range o.relays {
			err = cmp.Or(err, r.err)
		}
		result <- err
	}()
	return result
}

// relay is a pipe whose content is copied to one of fencelock's standard files.
type relay struct {
	input   *os.File // the command's end
	pipe    *os.File // our end
	to      *os.File
	writing atomic.Bool
	err     error // the result of copy
}

func newRelay(to *os.File) (*relay, error) {
	// Go ends the process if a write to descriptor 1 or 2 finds a broken pipe, but not with a duplicate.
	fd, err := unix.FcntlInt(to.Fd(), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return nil, err
	}
	r := &relay{to: os.NewFile(uintptr(fd), to.Name())}
	if r.pipe, r.input, err = os.Pipe(); err != nil {
		r.to.Close()
		return nil, err
	}
	return r, nil
}

// copy passes output on as soon as it arrives. If that fails, it closes the pipe, so that the command's next write fails, too.
func (r *relay) copy(progress func()) error {
	defer r.to.Close()
	defer r.pipe.Close()
	buffer := make([]byte, pipeSize)
	for {
		n, err := r.pipe.Read(buffer)
		last := err != nil
		if errors.Is(err, os.ErrDeadlineExceeded) {
			n = r.readRest(buffer)
		}
		if n == 0 {
			return nil
		}
		r.writing.Store(true)
		progress()
		_, err = r.to.Write(buffer[:n])
		progress()
		r.writing.Store(false)
		switch {
		case errors.Is(err, unix.EPIPE): // the reader wants no more, like head
			return nil
		case err != nil:
			return fmt.Errorf("some of the command's output is lost: %w", err)
		case last:
			return nil
		}
	}
}

// readRest reads what is in the pipe. It does not wait for the pipe's end, because a process that has left the group may keep it open.
func (r *relay) readRest(buffer []byte) (n int) {
	if raw, err := r.pipe.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { n, _ = unix.Read(int(fd), buffer) })
	}
	return max(n, 0)
}
