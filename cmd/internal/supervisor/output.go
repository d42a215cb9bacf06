//go:build linux || darwin

package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// tracePollInterval is the interval at which a terminal or a regular file is checked for output.
	tracePollInterval = 20 * time.Millisecond

	// startTimeout is how long fencelock may take to start the command, on a busy machine, before that counts as silence.
	startTimeout = 10 * time.Second

	// pipeSize is the most that a pipe holds, unless a privileged process has enlarged it.
	pipeSize = 1 << 20

	// chunkSize is how much output a slow reader must consume to count as making progress. A full pipe
	// accepts no more until this much has been read.
	chunkSize = 4096
)

// output reports the command's output as progress. The package comment says how. The zero value reports nothing.
type output struct {
	progress func()
	unwatch  []context.CancelFunc // one for each trace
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
	if together && len(o.relays) > 0 { // separate pipes would not preserve the order of writes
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
	if info, err := file.Stat(); err == nil && info.Mode().IsRegular() {
		o.watch(&regularFile{file: file})
		return file, nil
	}

	if fd := int(file.Fd()); term.IsTerminal(fd) {
		s, err := watchScreen(fd)
		if err != nil {
			return nil, err
		}
		o.watch(s)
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

// trace is what writes leave behind in a file to which the command writes directly.
type trace interface {
	written() bool // reports whether there was output since the last call
	close()
}

// watch reports changes of a trace until close is called. Nobody waits for its goroutine, which may block:
// the offset of a file cannot be read while a write hangs on a dead disk.
func (o *output) watch(t trace) {
	ctx, cancel := context.WithCancel(context.Background())
	o.unwatch = append(o.unwatch, cancel)
	go func() {
		defer t.close()
		for wait.Sleep(ctx, tracePollInterval) {
			if t.written() {
				o.progress()
			}
		}
	}()
}

// regularFile notices output to a regular file, whoever has written it. The package comment says why.
type regularFile struct {
	file     *os.File
	offset   int64
	size     int64
	modified int64 // in nanoseconds since 1970
}

func (f *regularFile) written() bool {
	before := *f
	if offset, err := f.file.Seek(0, io.SeekCurrent); err == nil {
		f.offset = offset
	}
	if info, err := f.file.Stat(); err == nil {
		f.size = info.Size()
		f.modified = info.ModTime().UnixNano()
	}
	return *f != before
}

func (*regularFile) close() {}

// excuseStart reports progress until started is called, so that starting the reaper and the launcher does not count
// as silence. It stops after startTimeout, because exec can hang too, for example on a dead network disk.
func (o *output) excuseStart() (started func()) {
	if o.progress == nil {
		return func() {}
	}

	o.progress()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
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

// close is called when the run is over. It waits up to lingerTimeout for the remaining output to be passed on,
// so that in a shared log it precedes the output of the lock's next holder. It reports whether a surviving
// process still had the output open, and is now cut off.
func (o *output) close() (cutOff bool) {
	for _, cancel := range o.unwatch {
		cancel()
	}
	for _, r := range o.relays {
		r.input.Close()
		cutOff = cutOff || r.hasWriter()
		_ = r.pipe.SetReadDeadline(time.Now()) // fails if the relay has ended already
	}

	o.copied = make(chan struct{})
	go func() { // if nobody reads the output, this goroutine and the relays end with the process
		o.copying.Wait()
		close(o.copied)
	}()
	select {
	case <-o.copied:
	case <-time.After(lingerTimeout):
	}
	return cutOff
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
	// Go kills the process on a broken pipe at descriptor 1 or 2, but not at a duplicate of either.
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
			if err := r.write(chunk); err != nil {
				return fmt.Errorf("some of the command's output is lost: %w", err)
			}
			progress()
		}
		if last {
			return nil
		}
	}
}

// write waits for a slow reader even if another process has made the file non-blocking, as Node.js does.
func (r *relay) write(chunk []byte) error {
	for {
		n, err := r.to.Write(chunk)
		if !errors.Is(err, unix.EAGAIN) {
			return err
		}
		chunk = chunk[n:]
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(r.to.Fd()), Events: unix.POLLOUT}}, -1) // the next write reports any error
	}
}

// hasWriter reports whether any process has the command's end open.
func (r *relay) hasWriter() (open bool) {
	if raw, err := r.pipe.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			pipe := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
			_, err := unix.Poll(pipe, 0)
			open = err == nil && pipe[0].Revents&unix.POLLHUP == 0
		})
	}
	return open
}

// readRest reads what is in the pipe. It does not wait for EOF, because a process that has left the group may keep it open.
func (r *relay) readRest(buffer []byte) (n int) {
	if raw, err := r.pipe.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { n, _ = unix.Read(int(fd), buffer) })
	}
	return max(n, 0)
}
