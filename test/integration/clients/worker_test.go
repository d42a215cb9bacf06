//go:build system

package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// language says how to start the worker of one client. Package workers describes its arguments and commands.
type language struct {
	name    string
	command []string
	grpc    bool
	prepare func(*testing.T) // installs the client; nil if there is nothing to install
}

var languages = []language{
	{name: "Go", command: []string{os.Args[0]}, grpc: true},
	{name: "Python", command: tree.PythonWorker(), prepare: needPython},
	{name: "asyncio", command: append(tree.PythonWorker(), "--asyncio"), prepare: needPython},
	{name: "JavaScript", command: tree.JavaScriptWorker(), prepare: needJavaScript},
	{name: "Java", command: workers.JavaCommand("Worker"), prepare: needJava},
}

type outcome = workers.Outcome

const (
	ok          = workers.OK
	locked      = workers.Locked
	lost        = workers.Lost
	gone        = workers.Gone
	uncertain   = workers.Uncertain
	unavailable = workers.Unavailable
	failed      = workers.Failed
)

// settings configures a worker's client, in seconds. Only the Go client lets its user choose the request timeout.
type settings struct{ ttl, requestTimeout int }

var (
	// patient survives any stall of the machine.
	patient = settings{ttl: 60, requestTimeout: 50}
	// impatient is for scenarios in which a request has to time out. On a busy machine, any other request may time out too.
	impatient = settings{ttl: 60, requestTimeout: 2}
)

// worker is a process with one client.
type worker struct {
	t       *testing.T
	process *os.Process
	in      io.WriteCloser
	answers chan string // has room for one, and is closed at the end of its output
	command string      // the last command sent, for error messages

	stop func() (log string) // kills the process, and returns its standard error
}

func startWorker(t *testing.T, l language, cfg settings, endpoints []string, variables ...string) *worker {
	t.Helper()
	if l.prepare != nil {
		l.prepare(t)
	}
	need(t, l.command[0])

	args := slices.Concat(l.command[1:], []string{strings.Join(endpoints, ","), fmt.Sprint(cfg.ttl)})
	cmd := exec.Command(l.command[0], args...)
	cmd.Env = append(os.Environ(), fmt.Sprint(workerVariable, "=", cfg.requestTimeout))
	cmd.Env = append(cmd.Env, variables...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // otherwise a paused worker wakes up when the test's group is orphaned

	var log strings.Builder
	cmd.Stderr = &log
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())

	w := &worker{t: t, process: cmd.Process, in: in, answers: make(chan string, 1)}
	go func() {
		defer close(w.answers)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			w.answers <- lines.Text()
		}
	}()

	w.stop = sync.OnceValue(func() string {
		_ = cmd.Process.Kill()
		for range w.answers {
		}
		_ = cmd.Wait()
		return log.String()
	})
	t.Cleanup(func() {
		if text := w.stop(); t.Failed() && text != "" {
			t.Logf("standard error of the %s worker:\n%s", l.name, text)
		}
	})
	return w
}

// send sends a command without waiting for its answer.
func (w *worker) send(command ...string) {
	w.t.Helper()
	w.command = strings.Join(command, " ")
	_, err := fmt.Fprintln(w.in, w.command)
	require.NoError(w.t, err)
}

// expect waits for an answer, which must have one of the outcomes.
func (w *worker) expect(want ...outcome) (got outcome, text string) {
	w.t.Helper()
	select {
	case line, open := <-w.answers:
		if !open {
			w.t.Fatalf("%.80s: the worker has ended", w.command)
		}
		first, text, _ := strings.Cut(line, " ")
		if !slices.Contains(want, outcome(first)) {
			w.t.Fatalf("%.80s: got %q, want %v", w.command, line, want)
		}
		return outcome(first), text
	case <-time.After(testTimeout):
		w.t.Fatalf("%.80s: no answer after %v, want %v", w.command, testTimeout, want)
		return "", ""
	}
}

// do runs a command, which must have the given outcome, and returns the rest of the answer.
func (w *worker) do(want outcome, command ...string) string {
	w.t.Helper()
	w.send(command...)
	_, text := w.expect(want)
	return text
}

// retry runs a command until it succeeds. Use it if the worker's TTL or timeout is so short that a stall of the machine can exceed it.
func (w *worker) retry(command ...string) (text string) {
	w.t.Helper()
	require.Eventually(w.t, testTimeout, 10*time.Millisecond, fmt.Sprint(command, " succeeds"), func() bool {
		var got outcome
		w.send(command...)
		got, text = w.expect(ok, lost, uncertain, unavailable)
		return got == ok
	})
	return text
}

func (w *worker) signal(sig syscall.Signal) {
	w.t.Helper()
	require.NoError(w.t, w.process.Signal(sig))
}

// pause sends SIGSTOP, and waits until the worker has stopped, because the signal does not take effect at once.
func (w *worker) pause() {
	w.t.Helper()
	w.signal(syscall.SIGSTOP)
	_, err := syscall.Wait4(w.process.Pid, nil, syscall.WUNTRACED, nil)
	require.NoError(w.t, err)
}
