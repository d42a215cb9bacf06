//go:build linux

package world

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
)

// Until retries a step until it succeeds, returns a [Permanent] error, or ctx ends.
func Until(ctx context.Context, step func() error) error {
	for {
		err := step()
		if p, ok := err.(Permanent); ok {
			return p.Err
		}
		if err == nil {
			return nil
		}

		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// Permanent is an error that retrying cannot fix.
type Permanent struct{ Err error }

func (p Permanent) Error() string { return p.Err.Error() }

// Process is a program that is started repeatedly. Its methods refer to the latest life.
type Process struct {
	Name string

	latest atomic.Pointer[life] // nil until the first start
}

func (p *Process) String() string { return p.Name }

// life is one run of the program.
type life struct {
	cmd   *exec.Cmd
	text  *tail
	began time.Time
	ended chan struct{} // closed once the process has exited and Wait has returned
}

// Launch starts a command on a host. The process does not outlive this one.
func Launch(on *Host, cmd *exec.Cmd) (*Process, error) {
	p := &Process{Name: cmd.Path}
	return p, p.startCommand(on, cmd)
}

// startCommand starts a command on a host. If the command has no environment, it gets only PATH.
func (p *Process) startCommand(on *Host, cmd *exec.Cmd) error {
	if p.Running() {
		return fmt.Errorf("start %s: already running", p.Name)
	}

	l := &life{cmd: cmd, text: &tail{}, began: time.Now(), ended: make(chan struct{})}
	cmd.Stderr = l.text
	if cmd.Stdout == nil {
		cmd.Stdout = l.text
	}
	cmd.WaitDelay = time.Second // its child processes may keep the output open
	if cmd.Env == nil {
		cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	}
	// A separate process group: Ctrl-C goes to the run, which stops its processes cleanly.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}

	started := make(chan error, 1)
	go l.startAndWait(on, started)
	if err := <-started; err != nil {
		return fmt.Errorf("start %s: %w", p.Name, err)
	}
	p.latest.Store(l)
	return nil
}

// startAndWait starts the process from a thread in the host's namespace and waits for it. The
// thread lives exactly as long as the process: the kernel treats the thread's exit as the
// death of the parent, and no other goroutine may run in that namespace.
func (l *life) startAndWait(on *Host, started chan<- error) {
	runtime.LockOSThread()
	defer close(l.ended)

	err := on.enter()
	if err == nil {
		err = l.cmd.Start()
	}
	started <- err
	if err == nil {
		_ = l.cmd.Wait() // its exit code is read later
	}
}

// enter moves the thread into the host's namespace permanently.
func (h *Host) enter() error {
	if h.namespace == "" {
		return nil
	}
	f, err := os.Open("/run/netns/" + h.namespace)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Setns(int(f.Fd()), unix.CLONE_NEWNET)
}

// Pid returns the ID of the process, which must have been started.
func (p *Process) Pid() int { return p.latest.Load().cmd.Process.Pid }

// Ended returns a channel that is closed once the process exits, or if it never started.
func (p *Process) Ended() <-chan struct{} {
	if l := p.latest.Load(); l != nil {
		return l.ended
	}
	none := make(chan struct{})
	close(none)
	return none
}

// Running reports whether the process is alive, paused or not.
func (p *Process) Running() bool {
	select {
	case <-p.Ended():
		return false
	default:
		return true
	}
}

// Code returns the exit code of a process that has ended, or -1 if a signal ended it.
func (p *Process) Code() int {
	if p.Running() {
		return -1
	}
	return p.latest.Load().cmd.ProcessState.ExitCode()
}

// Text returns the last 8 KiB that the process wrote to stdout and stderr.
func (p *Process) Text() string { return p.latest.Load().text.String() }

func (p *Process) uptime() time.Duration { return time.Since(p.latest.Load().began) }

// usage returns the memory and the open files of the process, as the kernel reports them.
func (p *Process) usage() (u history.Usage, err error) {
	status, statusErr := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	files, filesErr := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.Pid()))
	err = errors.Join(statusErr, filesErr, scan(string(status), "RssAnon:", &u.Memory), scan(string(status), "RssFile:", &u.Mapped))
	return history.Usage{Memory: u.Memory << 10, Mapped: u.Mapped << 10, Files: len(files)}, err
}

// scan reads the number that follows name at the start of a line.
func scan[N int | float64](text, name string, number *N) error {
	_, rest, _ := strings.Cut(text, "\n"+name)
	if _, err := fmt.Sscan(rest, number); err != nil {
		return fmt.Errorf("read %s %w", name, err)
	}
	return nil
}

// Signal sends a signal. It returns [os.ErrProcessDone] if the process has ended.
func (p *Process) Signal(sig syscall.Signal) error {
	if l := p.latest.Load(); l != nil {
		return l.cmd.Process.Signal(sig)
	}
	return os.ErrProcessDone
}

func (p *Process) Pause() error { return p.Signal(syscall.SIGSTOP) }

func (p *Process) Resume() error { return p.Signal(syscall.SIGCONT) }

// Kill sends SIGKILL and waits for the process, which may be paused or already gone.
func (p *Process) Kill() error {
	if err := p.Signal(syscall.SIGKILL); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-p.Ended()
	return nil
}

// Finish stops the process with SIGTERM, even if paused. A nonzero exit code is an error.
func (p *Process) Finish(ctx context.Context) error {
	if err := errors.Join(p.Signal(syscall.SIGTERM), p.Resume()); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("end %s: %w", p.Name, err)
	}
	return p.await(ctx)
}

// await waits until the process exits. An exit code other than 0 is an error.
func (p *Process) await(ctx context.Context) error {
	select {
	case <-p.Ended():
	case <-ctx.Done():
		return fmt.Errorf("%s has not exited: %w; output: %s", p.Name, ctx.Err(), p.Text())
	}

	if code := p.Code(); code != 0 {
		return fmt.Errorf("%s exited with code %d: %s", p.Name, code, p.Text())
	}
	return nil
}

// tail keeps the end of what is written to it.
type tail struct {
	mu   sync.Mutex
	text []byte
}

func (t *tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	t.text = t.text[max(0, len(t.text)-8<<10):]
	return len(b), nil
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}

// Client runs client processes, one at a time. Each process is one of its lives.
type Client struct {
	Process // Name is "c3"; the second life is "c3.2"
	Host    *Host

	command   []string
	folder    string         // the directory for the histories
	config    traffic.Config // the configuration shared by all lives
	env       []string       // variables added to the run's environment
	histories []string
}

// NewClient returns a client outside any world, which network faults do not reach.
// command is the whole command of a client process, and cfg is its standard input.
func NewClient(name string, command []string, folder string, cfg traffic.Config) *Client {
	return &Client{Process: Process{Name: name}, Host: &Host{}, command: command, folder: folder, config: cfg}
}

// Start begins a new life. The previous one must have ended.
func (c *Client) Start() error {
	cfg := c.config
	cfg.Client = fmt.Sprintf("%s.%d", c.Name, len(c.histories)+1)
	cfg.History = filepath.Join(c.folder, cfg.Client+".jsonl")
	input, err := json.Marshal(cfg)
	if err != nil {
		return err
	}

	cmd := exec.Command(c.command[0], c.command[1:]...)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Env = append(os.Environ(), "FENCELOCK_TEST_CHAOS_CLIENT="+cfg.Client) // shown in lists of processes
	cmd.Env = append(cmd.Env, c.env...)
	if err := c.startCommand(c.Host, cmd); err != nil {
		return err
	}

	c.histories = append(c.histories, cfg.History)
	return nil
}

// Finish stops the process cleanly. If it has only just started, SIGTERM would kill it,
// so Finish waits until it records its history.
func (c *Client) Finish(ctx context.Context) error {
	if len(c.histories) == 0 {
		return nil // the process was never started
	}

	_ = c.Resume() // the process may have exited
	err := Until(ctx, func() error {
		if _, err := os.Stat(c.histories[len(c.histories)-1]); c.Running() {
			return err
		}
		return nil
	})
	return errors.Join(err, c.Process.Finish(ctx))
}

// StandStill makes the process stop itself between its reads and its writes (see
// traffic.Standstill) and waits for that. A process with nothing to write is stopped
// anyway.
func (c *Client) StandStill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, traffic.StandstillBy)
	defer cancel()
	if err := c.Signal(traffic.Standstill); err != nil {
		return err
	}

	err := Until(ctx, func() error {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.Pid()))
		if err == nil && !bytes.Contains(stat, []byte(") T ")) { // after the program's name
			err = errors.New("it is not stopped")
		}
		return err
	})
	if err != nil {
		return c.Pause()
	}
	return nil
}

// Histories returns the files of all its lives. A process killed early may have none.
func (c *Client) Histories() []string { return c.histories }

// Trace attaches strace to the process and its threads, with arguments such as "-e",
// "inject=fdatasync:error=EIO". undo detaches it. The process is slow in the meantime.
func (p *Process) Trace(args ...string) (undo func() error, err error) {
	tracer, err := Launch(&Host{}, exec.Command("strace", append([]string{"-f", "-o", "/dev/null", "-p", fmt.Sprint(p.Pid())}, args...)...))
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(context.Background(), toolTimeout)
	defer cancel()
	err = Until(ctx, func() error {
		if strings.Contains(tracer.Text(), "attached") {
			return nil
		}
		err := fmt.Errorf("strace did not attach to %s: %s", p.Name, tracer.Text())
		if !tracer.Running() {
			return Permanent{err}
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(err, tracer.detach())
	}
	return tracer.detach, nil
}

// detach ends a tracer. It may have ended together with the traced process.
func (p *Process) detach() error {
	_ = p.Signal(syscall.SIGINT)
	select {
	case <-p.Ended():
		return nil
	case <-time.After(toolTimeout):
		return errors.Join(errors.New("strace has not exited: "+p.Text()), p.Kill())
	}
}

// toolTimeout bounds each command of the system's tools, which take milliseconds.
const toolTimeout = 30 * time.Second

// run runs a tool and waits. It takes no ctx: faults must be undone even after ctx ends.
func run(words ...string) (stdout string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), toolTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must not interrupt the tools that undo faults
	return output(cmd)
}

// output runs a command and returns its stdout. An error includes its stderr.
func output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return string(out), err
}

// Program is the program that members run, for Build.
const Program = "cmd/fencelock"

// Build compiles a program of this module, named by its directory in the source tree,
// into a directory of the caller. The process must run in that tree. overlay is a file
// for "go build -overlay", or empty.
func Build(ctx context.Context, folder, overlay, program string) (binary string, err error) {
	binary = filepath.Join(folder, path.Base(program))
	cmd := exec.CommandContext(ctx, "go", "build", "-o", binary, "-overlay", overlay, "github.com/fencelock/fencelock/"+program)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	_, err = output(cmd)
	return binary, err
}
