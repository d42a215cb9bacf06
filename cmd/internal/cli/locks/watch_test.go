//go:build unix

package locks

import (
	"context"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// startWatch starts a watch, and returns when it has printed an event, because a watch does
// not report when it has started.
func startWatch(t *testing.T, endpoint string, c *client.Client, args ...string) *clitest.Process {
	t.Helper()
	p := clitest.Start(t, endpoint, append([]string{"watch"}, args...)...)
	defer causeEvents(t, c)()
	p.Line()
	return p
}

// causeEvents takes and releases a lock until stop is called.
func causeEvents(t *testing.T, c *client.Client) (stop func()) {
	ctx, cancel := context.WithCancel(clitest.Context(t))
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		ticker := time.NewTicker(50 * time.Millisecond)
		defer ticker.Stop()
		for ; ctx.Err() == nil; <-ticker.C {
			if l, err := c.Lock(ctx, "warm/up"); err == nil {
				_ = l.Unlock(ctx)
			}
		}
	}()

	return func() {
		cancel()
		<-stopped
	}
}

// nextEvent returns the next line that is not about the lock that causeEvents uses.
func nextEvent(t *testing.T, p *clitest.Process) string {
	t.Helper()
	for {
		if line := p.Line(); !strings.Contains(line, "warm/up") {
			return line
		}
	}
}

func TestWatch(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := clitest.NewClient(t, cluster.Endpoints())
	p := startWatch(t, cluster.Endpoint(0), c)

	held := clitest.Lock(t, c, "acct")
	token := held.Token().String()
	clitest.At(cluster.Endpoint(0)).Run("break", "acct", "--token", token, "--reason", "hangs").Want(t, app.ExitOK)

	shared, err := c.AcquireShared(clitest.Context(t), "read\x7f", client.Options{}) // refused
	if err == nil {
		t.Fatalf("locked %v", shared.Name())
	}
	if shared, err = c.AcquireShared(clitest.Context(t), "read", client.Options{}); err != nil {
		t.Fatal(err)
	}
	if err := shared.Unlock(clitest.Context(t)); err != nil {
		t.Fatal(err)
	}

	for _, want := range []string{
		`^\d\d:\d\d:\d\d\.\d{3}  acquired  acct  token ` + token + `  tester$`,
		`^\d\d:\d\d:\d\d\.\d{3}  broken    acct  token ` + token + `  tester  broken by client .+: "hangs"$`,
		`^\d\d:\d\d:\d\d\.\d{3}  acquired  read  token \d+  tester  shared$`,
		`^\d\d:\d\d:\d\d\.\d{3}  released  read  token \d+  tester  shared$`,
	} {
		if got := nextEvent(t, p); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("line %q, want %s", got, want)
		}
	}

	p.Stop(os.Interrupt, app.ExitOK)
	if p.Stderr.Len() > 0 {
		t.Errorf("standard error %q, want none", &p.Stderr)
	}
}

func TestWatchAsJSON(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := clitest.NewClient(t, cluster.Endpoints())
	p := startWatch(t, cluster.Endpoint(0), c, "-o", "json")

	held := clitest.Lock(t, c, "acct")
	got := clitest.Decode(t, nextEvent(t, p)).(map[string]any)
	if got["kind"] != "acquired" || got["lock"] != "acct" || got["revision"] != held.Token().String() ||
		got["token"] != held.Token().String() || got["owner"] != "tester" {
		t.Errorf("event %v, want that tester has acquired acct with the token %v", got, held.Token())
	}
	if _, err := time.Parse(time.RFC3339, got["time"].(string)); err != nil {
		t.Error(err)
	}

	p.Stop(syscall.SIGTERM, app.ExitOK)
}

// If the reader of the events has exited, the watch ends with the next event, without an
// error message.
func TestWatchWithoutAReader(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := clitest.NewClient(t, cluster.Endpoints())
	p := startWatch(t, cluster.Endpoint(0), c)

	p.Pipe.Close()
	// One event is not enough: a process that another test is starting keeps the pipe open until it calls exec.
	defer causeEvents(t, c)()
	_ = p.Cmd.Wait()

	status := p.Cmd.ProcessState.Sys().(syscall.WaitStatus)
	if !status.Signaled() || status.Signal() != syscall.SIGPIPE || p.Stderr.Len() > 0 {
		t.Errorf("%v, standard error %q, want SIGPIPE and none", p.Cmd.ProcessState, &p.Stderr)
	}
}

func TestWatchWithoutACluster(t *testing.T) {
	t.Parallel()
	endpoint := clitest.DeadEndpoint
	clitest.At(endpoint).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=300ms").Run("watch").
		Want(t, app.ExitFailure, "cluster unavailable", endpoint+": connection refused")
	clitest.At(endpoint).Run("watch", "a//b").Want(t, app.ExitUsage, "watch: ", "invalid name")
}

func TestWatchOutlastsARestart(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := clitest.NewClient(t, cluster.Endpoints())
	p := startWatch(t, cluster.Endpoint(0), c)
	cluster.Stop(0)
	cluster.Restart(0)
	clitest.Lock(t, c, "acct")
	if got := nextEvent(t, p); !strings.Contains(got, "acquired  acct") {
		t.Errorf("got %q, want that acct was acquired", got)
	}
	p.Stop(os.Interrupt, app.ExitOK)
}

func TestWatchReportsEachOutageOnce(t *testing.T) {
	t.Parallel()
	var stderr strings.Builder
	w := &watcher{app: &app.App{Process: app.Process{Stderr: &stderr}}, interrupted: map[string]bool{}}
	progress := history.Event{Kind: history.Progress}

	for outages := 1; outages <= 2; outages++ {
		w.reportOutage("a/")
		w.reportOutage("b/")
		require.NoError(t, w.reportEvent("a/", progress))
		w.reportOutage("b/")
		require.NoError(t, w.reportEvent("b/", progress))

		if got := strings.Count(stderr.String(), "unavailable"); got != outages {
			t.Errorf("got %d reports, want %d", got, outages)
		}
	}
}
