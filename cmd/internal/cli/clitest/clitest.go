// Package clitest runs command lines in tests, either in the test's process or in a separate one.
package clitest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
)

// Run is cli.Main, and is set by [Main]. Importing cli here would create an import cycle in the tests of its subpackages.
var Run func(context.Context, app.Process) int

// Main runs the tests of a package. If FENCELOCK_TEST_MAIN is 1, the test binary runs a command line instead; see [Start].
func Main(m *testing.M, run func(context.Context, app.Process) int) {
	Run = run
	if os.Getenv("FENCELOCK_TEST_MAIN") == "1" {
		os.Exit(run(context.Background(), app.Process{
			Args: os.Args[1:], Env: os.Environ(), Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
		}))
	}

	HeedSignals()
	clustertest.Main(m)
}

// HeedSignals makes sure that the processes started by the tests receive signals, even if
// the tests were started under nohup or in the background: an ignored signal stays
// ignored across exec, but a caught one does not.
func HeedSignals() {
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
}

// Result is the result of a command.
type Result struct {
	Code           int
	Stdout, Stderr string
}

// Caller runs commands in the test's process.
type Caller struct {
	Env       []string
	Stdin     string
	NoHedging bool // see [app.Process]
}

// At returns a caller whose commands use the given endpoints.
func At(endpoints ...string) Caller {
	return Caller{Env: []string{"FENCELOCK_CLIENT_ENDPOINTS=" + strings.Join(endpoints, ",")}}
}

// With returns a caller with additional environment variables.
func (c Caller) With(env ...string) Caller {
	c.Env = append(append([]string{}, c.Env...), env...)
	return c
}

// Run runs a command line.
func (c Caller) Run(args ...string) Result { return c.RunContext(context.Background(), args...) }

// RunContext runs a command line, which is interrupted when ctx ends.
func (c Caller) RunContext(ctx context.Context, args ...string) Result {
	var stdout, stderr bytes.Buffer
	code := Run(ctx, app.Process{
		Args: args, Env: c.Env, Stdin: strings.NewReader(c.Stdin), Stdout: &stdout, Stderr: &stderr, NoHedging: c.NoHedging,
	})
	return Result{code, stdout.String(), stderr.String()}
}

// Want checks the exit code, and that standard error contains all parts. After a success, it must be empty
// if there are none.
func (r Result) Want(t *testing.T, code int, parts ...string) Result {
	t.Helper()
	if r.Code != code {
		t.Errorf("exit code %d, want %d; standard error: %s", r.Code, code, r.Stderr)
	}
	for _, part := range parts {
		if !strings.Contains(r.Stderr, part) {
			t.Errorf("standard error %q, want it to contain %q", r.Stderr, part)
		}
	}
	if code == 0 && len(parts) == 0 && r.Stderr != "" {
		t.Errorf("standard error %q, want none", r.Stderr)
	}
	return r
}

// Prints checks standard output.
func (r Result) Prints(t *testing.T, want string) {
	t.Helper()
	if r.Stdout != want {
		t.Errorf("standard output %q, want %q", r.Stdout, want)
	}
}

// Timeout is the timeout for everything that a test waits for.
const Timeout = time.Minute

// Context returns a context that ends with the test, or after Timeout.
func Context(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), Timeout)
	t.Cleanup(cancel)
	return ctx
}

// NewClient returns a client that the cluster cannot distinguish from one in another
// process.
func NewClient(t *testing.T, endpoints []string) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{Endpoints: endpoints, Owner: "tester", RequestTimeout: Timeout / 2})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// Lock acquires a lock.
func Lock(t *testing.T, c *client.Client, name string) *client.Lock {
	t.Helper()
	l, err := c.Lock(Context(t), name)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// DeadEndpoint is an address where nothing listens. Its port is never assigned to a program
// that asks for any free port.
const DeadEndpoint = "127.0.0.1:9"

// Decode parses the output of -o json.
func Decode(t *testing.T, text string) any {
	t.Helper()
	var v any
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("decode %q: %v", text, err)
	}
	return v
}

// PutRecord writes a record of size bytes behind a lock.
func PutRecord(t *testing.T, c *client.Client, name string, size int) error {
	return c.Update(Context(t), name, func(_ context.Context, tx kv.Tx) error { return tx.Put("k", make([]byte, size)) })
}

// Inspect returns the state of a lock.
func Inspect(t *testing.T, c *client.Client, name string) inspect.Queue {
	t.Helper()
	info, err := inspect.Lock(Context(t), core.Of(c), name)
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// FullDisk is a writer that behaves like a full disk.
type FullDisk struct{}

func (FullDisk) Write([]byte) (int, error) { return 0, errors.New("no space left") }
