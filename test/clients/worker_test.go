package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// language says how to start the worker of one client.
//
// A worker's arguments are its endpoints, comma-separated, and its TTL in seconds. It takes its certificates from the
// variables FENCELOCK_CLIENT_CACERT, _CERT and _KEY, or FENCELOCK_TLS_DIR, and its JWT from FENCELOCK_CLIENT_JWT_FILE.
// It reads one command per line, and answers each with one line:
//
//	lock NAME SECONDS    waits that long for the lock, and enters a block under it; answers with the sequencer
//	unlock               leaves the block, and answers with the block's result
//	get KEY              reads a record through the last lock, even if its block has ended
//	put KEY VALUE        writes one
//	check                asks the last lock whether it is held
//	await-end            waits until the last lock signals its end
//	connect URL          connects to PostgreSQL
//	begin                begins a transaction there, and passes the fence of the last lock
//	execute STATEMENT    runs a statement in it
//	rollback             rolls it back
//	transact STATEMENT   runs a statement in a fenced transaction of its own, whose commit the client sees
//
// An answer is an outcome, and then a value or the text of an error.
type language struct {
	name    string
	command []string
	grpc    bool
	prepare func(*testing.T) // installs the client, if it needs that
}

var languages = []language{
	{name: "Go", command: []string{os.Args[0]}, grpc: true},
	{name: "Python", command: []string{python, "worker.py"}, prepare: needPython},
	{name: "asyncio", command: []string{python, "worker.py", "--asyncio"}, prepare: needPython},
	{name: "JavaScript", command: []string{"node", "worker.mjs"}, prepare: needJavaScript},
	{name: "Java", command: javaCommand("Worker"), prepare: needJava},
}

// outcome is the first word of an answer.
type outcome string

const (
	ok          outcome = "ok"
	locked      outcome = "locked"
	lost        outcome = "lost" // or released, or stale
	gone        outcome = "gone" // the fence has lost the holder's work
	uncertain   outcome = "uncertain"
	unavailable outcome = "unavailable"
	failed      outcome = "failed" // any other error
)

// settings are those of a worker's client, in seconds. Only the Go client lets its user choose the request timeout.
type settings struct{ ttl, requestTimeout int }

var (
	// patient survives any stall of the machine.
	patient = settings{ttl: 60, requestTimeout: 50}
	// impatient is for scenarios in which a request has to time out. Any other request may, too.
	impatient = settings{ttl: 60, requestTimeout: 2}
)

// worker is a process with one client.
type worker struct {
	t       *testing.T
	process *os.Process
	in      io.WriteCloser
	answers chan string // closed at the end of its output
	command string      // the last one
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
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // or a stopped one is woken when the test's group is orphaned
	var log strings.Builder
	cmd.Stderr = &log
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())

	w := &worker{t: t, process: cmd.Process, in: in, answers: make(chan string)}
	go func() {
		defer close(w.answers)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			w.answers <- lines.Text()
		}
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		for range w.answers {
		}
		_ = cmd.Wait()
		if t.Failed() && log.Len() > 0 {
			t.Logf("standard error of the %s worker:\n%s", l.name, &log)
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
	case <-time.After(limit):
		w.t.Fatalf("%.80s: no answer after %v, want %v", w.command, limit, want)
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

// retry runs a command until it succeeds. It is for workers whose short TTL or timeout a stall can exceed.
func (w *worker) retry(command ...string) (text string) {
	w.t.Helper()
	require.Eventually(w.t, limit, 10*time.Millisecond, fmt.Sprint(command, " succeeds"), func() bool {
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

// pause returns when the worker has stopped. A signal alone takes effect some time later.
func (w *worker) pause() {
	w.t.Helper()
	w.signal(syscall.SIGSTOP)
	_, err := syscall.Wait4(w.process.Pid, nil, syscall.WUNTRACED, nil)
	require.NoError(w.t, err)
}
