//go:build linux || darwin

package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// screenPollInterval is the interval at which a terminal is checked for output.
	screenPollInterval = 20 * time.Millisecond

	// startTime is how long fencelock may take to start the command, on a busy machine, before that counts as silence.
	startTime = 10 * time.Second

	// pipeSize is the most that a pipe holds, unless a privileged process has enlarged it.
	pipeSize = 1 << 20

	// chunkSize is how much output a slow reader has to take for that to count as progress. A full pipe
	// accepts no more until this much has been read.
	chunkSize = 4096
)

// output reports the command's output as progress. The package comment says how. The zero value reports nothing.
type output struct {
	progress func()
	screens  []*screen
	relays   []*relay
	copying  sync.WaitGroup
	copied   chan struct{} // made by close; closed when all relays have ended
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

// excuseStart reports progress until started is called, because the start of the keeper and the gate is not the
// command's silence. It stops after startTime: the exec of a file on a dead network disk hangs, too.
func (o *output) excuseStart() (started func()) {
	if o.progress == nil {
		return func() {}
	}
	o.progress()
	ctx, cancel := context.WithTimeout(context.Background(), startTime)
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for wait.Sleep(ctx, pollInterval) {
			o.progress()
		}
	})
	return func() {
		cancel()
		reporter.Wait()
		o.progress()
	}
}

// poll reports progress if a terminal has shown something.
func (o *output) poll() {
	for _, s := range o.screens {
		if s.written() {
			o.progress()
		}
	}
}

// next returns the time until the next check.
func (o *output) next() time.Duration {
	if len(o.screens) > 0 {
		return screenPollInterval
	}
	return pollInterval
}

// close is called when the group has ended. It waits up to restTime for the rest of the output to be passed on,
// so that in a shared log it comes before that of the lock's next holder.
func (o *output) close() {
	for _, s := range o.screens {
		s.close()
	}
	o.screens = nil
	for _, r := range o.relays {
		r.input.Close()
		_ = r.pipe.SetReadDeadline(time.Now()) // fails if the relay has ended already
	}
	o.copied = make(chan struct{})
	go func() { // if nobody reads the output, this goroutine and the relays end with the process
		o.copying.Wait()
		close(o.copied)
	}()
	select {
	case <-o.copied:
	case <-time.After(restTime):
	}
}

// err returns an error if some output is lost. It must not be called before copied is closed.
func (o *output) err() (err error) {
	for _, r := range o.relays {
		err = cmp.Or(err, r.err)
	}
	return err
}

// relay is a pipe whose content is copied to one of fencelock's standard files.
type relay struct {
	input *os.File // the command's end
	pipe  *os.File // our end
	to    *os.File
	err   error // the result of copy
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
		for chunk := range slices.Chunk(buffer[:n], chunkSize) {
			_, err := r.to.Write(chunk)
			switch {
			case errors.Is(err, unix.EPIPE): // the reader wants no more, like head
				return nil
			case err != nil:
				return fmt.Errorf("some of the command's output is lost: %w", err)
			}
			progress()
		}
		if last {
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
