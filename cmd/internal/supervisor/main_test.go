//go:build linux

package supervisor_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/link"
	"github.com/fencelock/fencelock/internal/test/require"
)

// TestMain builds the program and puts it first in PATH. These tests are about processes,
// so they use real ones.
func TestMain(m *testing.M) {
	folder, err := build()
	code := 1
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	} else {
		os.Setenv("PATH", folder+":"+os.Getenv("PATH"))
		clitest.HeedSignals()
		_ = flag.Set("test.parallel", "4") // the tests spend most of the time waiting
		code = m.Run()
	}

	os.RemoveAll(folder)
	os.Exit(code)
}

func build() (folder string, err error) {
	if folder, err = os.MkdirTemp("", "fencelock"); err != nil {
		return "", err
	}
	return folder, link.Fencelock(filepath.Join(folder, "fencelock"), buildFlags()...)
}

// ttl leaves more than a second for a pause of the machine: between SIGTERM and SIGKILL,
// between SIGKILL and the end of the lease, and for a renewal.
const ttl = 15 * time.Second

// other is another client of the same member.
type other struct {
	*client.Client
	t        *testing.T
	endpoint string
}

// startMember starts a member and a client, for a test that runs in parallel with others.
func startMember(t *testing.T) (*clustertest.Cluster, other) {
	t.Helper()
	t.Parallel()
	member := clustertest.Start(t, 1)
	c, err := client.New(client.Config{Endpoints: member.Endpoints(), TTL: ttl, Owner: "tester"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return member, other{c, t, member.Endpoint(0)}
}

func (o other) context() context.Context {
	o.t.Helper()
	ctx, cancel := context.WithTimeout(o.t.Context(), testTimeout)
	o.t.Cleanup(cancel)
	return ctx
}

func (o other) lock(name string) *client.Lock {
	o.t.Helper()
	lock, err := o.Lock(o.context(), name)
	if err != nil {
		o.t.Fatal(err)
	}
	return lock
}

func (o other) inspect(name string) client.LockInfo {
	o.t.Helper()
	info, err := o.Inspect(o.context(), name)
	if err != nil {
		o.t.Fatal(err)
	}
	return info
}

// wantFree fails the test if the lock has any claims.
func (o other) wantFree(name string) {
	o.t.Helper()
	if info := o.inspect(name); len(info.Holders)+len(info.Waiters) > 0 {
		o.t.Errorf("lock %q is held by %+v and awaited by %+v, want nobody", name, info.Holders, info.Waiters)
	}
}

// wantHeld fails the test if the lock is free. It returns the holder's claim.
func (o other) wantHeld(name string) client.Claim {
	o.t.Helper()
	info := o.inspect(name)
	if len(info.Holders) != 1 {
		o.t.Fatalf("lock %q has %d holders, want one", name, len(info.Holders))
	}
	return info.Holders[0]
}

// revoke revokes the lease of a lock's holder.
func (o other) revoke(name string) {
	o.t.Helper()
	if _, err := o.Etcd().Revoke(o.context(), clientv3.LeaseID(o.wantHeld(name).Lease)); err != nil {
		o.t.Fatal(err)
	}
}

// breakLock deletes the holder's claim, but not its session.
func (o other) breakLock(name string) {
	o.t.Helper()
	if _, err := o.Etcd().Delete(o.context(), o.wantHeld(name).Key); err != nil {
		o.t.Fatal(err)
	}
}

// wantLocked fails the test unless the lock is held at this moment.
func (o other) wantLocked(name string) {
	o.t.Helper()
	lock, err := o.TryLock(o.context(), name)
	if !errors.Is(err, client.ErrLocked) {
		o.t.Errorf("TryLock(%q) = %v, %v, want %v", name, lock, err, client.ErrLocked)
	}
}

// testTimeout is the timeout for everything that a test waits for.
const testTimeout = 30 * time.Second

// process is a program started by a test, usually fencelock.
type process struct {
	t      *testing.T
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *lines
	stderr *clitest.Output
	ended  chan struct{}
}

// lines reads the output of a process, with deadlines.
type lines struct {
	file   *os.File
	reader *bufio.Reader
}

func (l *lines) next() (string, error) {
	if err := l.file.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
		return "", err
	}
	line, err := l.reader.ReadString('\n')
	return strings.TrimSuffix(line, "\n"), err
}

// startProcess starts a program whose clients use the given endpoint. It is killed when the test
// ends.
func startProcess(t *testing.T, endpoint string, args ...string) *process {
	t.Helper()
	return startCommand(t, endpoint, exec.Command(args[0], args[1:]...))
}

// startWithStderr is like startProcess, but with the given standard error.
func startWithStderr(t *testing.T, endpoint string, stderr *os.File, args ...string) *process {
	t.Helper()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stderr = stderr
	return startCommand(t, endpoint, cmd)
}

func startCommand(t *testing.T, endpoint string, cmd *exec.Cmd) *process {
	t.Helper()
	cmd.Env = append(cmd.Environ(), "FENCELOCK_CLIENT_ENDPOINTS="+endpoint)
	out, theirs, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}

	p := &process{
		t:      t,
		cmd:    cmd,
		stdin:  in,
		stdout: &lines{out, bufio.NewReader(out)},
		stderr: new(clitest.Output),
		ended:  make(chan struct{}),
	}
	cmd.Stdout = theirs
	if cmd.Stderr == nil {
		cmd.Stderr = p.stderr
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	theirs.Close()

	go func() {
		_ = cmd.Wait()
		close(p.ended)
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		p.await("end after SIGKILL", p.ended)
		out.Close()
	})
	return p
}

func (p *process) await(what string, done <-chan struct{}) {
	p.t.Helper()
	timer := time.NewTimer(testTimeout)
	defer timer.Stop()
	select {
	case <-done:
	case <-timer.C:
		p.t.Errorf("%v did not %s within %v", p.cmd.Args, what, testTimeout)
		_ = p.cmd.Process.Kill()
	}
}

// line returns the next line printed by the process or its children.
func (p *process) line() string {
	p.t.Helper()
	line, err := p.stdout.next()
	if err != nil {
		_ = p.cmd.Process.Kill()
		<-p.ended
		p.t.Fatalf("%v: read a line: %v; standard error: %s", p.cmd.Args, err, p.stderr)
	}
	return line
}

// awaitLine reads the next line and compares it.
func (p *process) awaitLine(want string) {
	p.t.Helper()
	if got := p.line(); got != want {
		p.t.Fatalf("%v printed %q, want %q", p.cmd.Args, got, want)
	}
}

// pid reads a line with a process ID.
func (p *process) pid() int {
	p.t.Helper()
	line := p.line()
	pid, err := strconv.Atoi(line)
	if err != nil {
		p.t.Fatalf("%v printed %q, want a process id", p.cmd.Args, line)
	}
	return pid
}

func (p *process) signal(s os.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatalf("signal %v to %v: %v", s, p.cmd.Args, err)
	}
}

// slowStart matches what fencelock says if a busy machine takes over a second to grant a lock that nobody else holds.
var slowStart = regexp.MustCompile(`^fencelock: waiting for [^:\n]+ for [1-9]\d*s\n`)

// diedOfSIGINT is the exitCode of a process that SIGINT has killed.
const diedOfSIGINT = -int(syscall.SIGINT)

// exitCode is like state.ExitCode, but tells SIGINT from other signals.
func exitCode(state *os.ProcessState) int {
	if state != nil && state.Sys().(syscall.WaitStatus).Signal() == syscall.SIGINT {
		return diedOfSIGINT
	}
	return state.ExitCode()
}

// awaitExit waits for the process, and checks the exit code and that standard error contains
// all parts. Without parts, it must be empty except for slowStart.
func (p *process) awaitExit(code int, parts ...string) {
	p.t.Helper()
	p.await("end", p.ended)

	if got := exitCode(p.cmd.ProcessState); got != code {
		p.t.Errorf("%v: %v, want exit code %d; standard error: %s", p.cmd.Args, p.cmd.ProcessState, code, p.stderr)
	}
	for _, part := range parts {
		if !strings.Contains(p.stderr.String(), part) {
			p.t.Errorf("%v: standard error %q, want it to contain %q", p.cmd.Args, p.stderr, part)
		}
	}
	if len(parts) == 0 && slowStart.ReplaceAllString(p.stderr.String(), "") != "" {
		p.t.Errorf("%v: standard error %q, want none", p.cmd.Args, p.stderr)
	}
}

// eventually polls a condition until it holds.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	require.Eventually(t, testTimeout, 5*time.Millisecond, what, holds)
}

// gone reports whether a process has ended, reaped or not.
func gone(pid int) bool {
	if errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
		return true
	}
	return strings.Contains("ZX", stat(pid)[0])
}

// stat returns the fields of a process in /proc, starting with its state: state, parent,
// group, session, terminal, the terminal's foreground group.
func stat(pid int) []string {
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	_, after, found := strings.Cut(string(text), ") ")
	if !found {
		return strings.Fields("Z 0 0 0 0 0") // it has ended in the meantime
	}
	return strings.Fields(after)
}

// running returns the processes with a word in their command lines.
func running(word string) (pids []int) {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range files {
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		if line, err := os.ReadFile(file); err == nil && pid != os.Getpid() && bytes.Contains(line, []byte(word)) {
			pids = append(pids, pid)
		}
	}
	return pids
}
