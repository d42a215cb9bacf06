//go:build unix

package locks

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spf13/cobra"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Ticks for the tests.
const (
	monday  = "2026-01-05T00:00:00Z"
	tuesday = "2026-01-06T00:00:00Z"
)

const (
	// untilTerm is a script that prints a line, and succeeds when it gets SIGTERM.
	untilTerm = `trap 'exit 0' TERM; echo runs; while :; do sleep 1; done 2>/dev/null`

	// mustNotRun is a script with an exit code that no test expects.
	mustNotRun = "exit 99"
)

// cron runs the job "job" in a cluster of its own.
type cron struct {
	*clustertest.Cluster
	t      *testing.T
	client *client.Client
}

func newCron(t *testing.T) cron {
	cluster := clustertest.Start(t, 1)
	return cron{cluster, t, clitest.NewClient(t, cluster.Endpoints())}
}

// once starts a process. Its TTL is long enough for any busy machine.
func (c cron) once(tick, script string, flags ...string) *clitest.Process {
	c.t.Helper()
	args := append([]string{"once", "job", "--ttl", "5m", "--tick", tick}, flags...)
	return clitest.Start(c.t, c.Endpoint(0), append(args, "--", "sh", "-c", script)...)
}

func (c cron) awaitWaiters(n int) {
	c.t.Helper()
	require.Eventually(c.t, clitest.Timeout, 20*time.Millisecond, "the others wait", func() bool {
		return len(clitest.Inspect(c.t, c.client, "job").Waiters) == n
	})
}

// expireHolder ends the holder's session without waiting for its TTL.
func (c cron) expireHolder() {
	c.t.Helper()
	holder := clitest.Inspect(c.t, c.client, "job").Holders[0]
	_, err := c.client.Etcd().Revoke(clitest.Context(c.t), clientv3.LeaseID(holder.Lease))
	require.NoError(c.t, err)
}

func (c cron) wantOutcome(want keys.Outcome) {
	c.t.Helper()
	if got := clitest.Inspect(c.t, c.client, "job").LastRun; got == nil || got.Outcome != want {
		c.t.Fatalf("last run %+v, want the outcome %s", got, want)
	}
}

func TestOnceAmongThree(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	ran := t.TempDir() + "/ran"
	first := clitest.Lock(t, c.client, "job") // so that all three have found the tick open
	var hosts []*clitest.Process
	for range 3 {
		hosts = append(hosts, c.once("2026-01-05T01:00:00+01:00", "echo $FENCELOCK_TICK $FENCELOCK_SEQUENCER >>"+ran))
	}
	c.awaitWaiters(3)

	require.NoError(t, first.Unlock(clitest.Context(t)))
	var stderr string
	for _, host := range hosts {
		host.Wait(app.ExitOK)
		stderr += host.Stderr.String()
	}

	run := clitest.Inspect(t, c.client, "job").LastRun
	if got, want := require.File(t, ran), monday+" job#"+run.Token.String()+"\n"; got != want {
		t.Errorf("the runs have written %q, want %q", got, want)
	}
	if n := strings.Count(stderr, "tick "+monday+" is skipped: "+run.Owner+" started it at "); n != 2 {
		t.Errorf("%d hosts name the runner, want 2: %s", n, stderr)
	}

	quiet := c.once(monday, mustNotRun, "--quiet")
	quiet.Wait(app.ExitOK)
	if quiet.Stderr.Len() > 0 {
		t.Errorf("with --quiet: standard error %q, want none", &quiet.Stderr)
	}
}

func TestOnceThroughRestarts(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	c.once(monday, "true").Wait(app.ExitOK)

	for range 2 {
		c.Kill(0)
		c.Restart(0)
		c.once(monday, mustNotRun).Wait(app.ExitOK, "and succeeded after")
	}

	next := c.once(tuesday, "echo $FENCELOCK_TICK")
	if got := next.Line(); got != tuesday {
		t.Errorf("the next tick is %s, want %s", got, tuesday)
	}
	next.Wait(app.ExitOK)
	c.once(monday, mustNotRun, "--quiet").Wait(exitSuperseded, "the later tick "+tuesday)
}

func TestOnceAfterAFailure(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	c.once(monday, "exit 7").Wait(7)
	c.wantOutcome(keys.Failed)
	c.once(monday, "kill -9 $$").Wait(128 + 9)
	c.once(monday, "true").Wait(app.ExitOK)
	c.wantOutcome(keys.Succeeded)

	c.once(tuesday, "exit 7", "--at-most-once").Wait(7)
	c.once(tuesday, mustNotRun, "--quiet").Wait(exitNotRetried, "and failed after", "(exit code 7); it runs at most once")
}

// The command exits with 0 on SIGTERM, halfway through its work.
func TestOnceIsStopped(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	runner := c.once(monday, untilTerm)
	runner.Line()
	require.NoError(t, runner.Cmd.Process.Signal(syscall.SIGTERM))
	runner.Wait(128+int(syscall.SIGTERM), "interrupted: the command exited with 0, but a signal", "--trust-exit-code")
	c.wantOutcome(keys.Interrupted)

	runner = c.once(monday, untilTerm, "--trust-exit-code")
	runner.Line()
	runner.Stop(syscall.SIGTERM, app.ExitOK)
	c.wantOutcome(keys.Succeeded)
}

// The command exits in time, but the process that it leaves behind outlasts the limits.
func TestOnceThatEndsInTimeSucceeds(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	c.once(monday, "trap '' TERM; sleep 1000 &", "--max-duration", "3s", "--max-silence", "3s", "--grace", "3s").Wait(app.ExitOK)
	c.wantOutcome(keys.Succeeded)
}

func TestOncePastItsLimit(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	silent := c.once(monday, untilTerm, "--max-silence", "1s", "--trust-exit-code", "--request-timeout", "1m")
	silent.Wait(exitLost, "after 1s without progress")
	c.wantOutcome(keys.Interrupted)
	if got := clitest.Inspect(t, c.client, "job").LastRun.Error; !strings.Contains(got, "after 1s without progress") {
		t.Errorf("got the error %q, want it to name the limit", got)
	}
}

// Only exec finds out that the script's interpreter is missing, after the start of the run has been recorded.
func TestOnceThatNeverRanKeepsItsTick(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	script := t.TempDir() + "/script"
	require.NoError(t, os.WriteFile(script, []byte("#!/no/such/shell\n"), 0o700))

	clitest.Start(t, c.Endpoint(0), "once", "job", "--tick", monday, "--at-most-once", "--", script).Wait(exitNoSuchCommand)
	c.wantOutcome(keys.Failed)
	c.once(monday, "exit 127", "--at-most-once").Wait(127) // this one has run
	c.once(monday, mustNotRun, "--at-most-once").Wait(exitNotRetried)
}

// The signal arrives while the start of the run is being recorded.
func TestOnceThatIsSignaledFirstKeepsItsTick(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	lock, err := c.client.Lock(clitest.Context(t), "job")
	require.NoError(t, err)
	tick, err := time.Parse(time.RFC3339, monday)
	require.NoError(t, err)
	plan := &lockPlan{names: []string{"job"}, job: &job.Job{Name: "job", Tick: tick, AtMostOnce: true}}
	signals := make(chan os.Signal, 1)
	signals <- syscall.SIGTERM

	h := plan.holdingOf(lock)
	h.client = &app.Client{Client: c.client}
	err = h.runJob(&app.App{Process: app.Process{Stderr: t.Output()}}, signals)
	if exit, ok := errors.AsType[*app.ExitError](err); !ok || exit.Code != 128+int(syscall.SIGTERM) {
		t.Errorf("got %v, want the exit code of SIGTERM", err)
	}
	c.once(monday, "exit 7", "--at-most-once").Wait(7)
}

func TestOnceThatDiesOfOurSignalIsInterrupted(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	runner := c.once(monday, "echo started; exec sleep 60")
	runner.Line()
	require.NoError(t, runner.Cmd.Process.Signal(syscall.SIGTERM))
	runner.Wait(128 + int(syscall.SIGTERM))
	c.wantOutcome(keys.Interrupted)
}

func TestOnceLosesItsLock(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	runner := c.once(monday, untilTerm)
	runner.Line()
	c.expireHolder()
	runner.Wait(exitLost, "the command was terminated")
	c.wantOutcome(keys.Interrupted)
}

// A signal ends the attempts to record a successful run, and the command then reports a failure.
func TestOnceInAFullStore(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	runner := c.once(monday, "trap 'exit 0' USR1; "+untilTerm)
	runner.Line()

	c.SetFull(t, true)
	require.NoError(t, runner.Cmd.Process.Signal(syscall.SIGUSR1)) // ends the command
	require.Eventually(t, clitest.Timeout, 20*time.Millisecond, "the runner tries again", func() bool {
		return strings.Contains(runner.Stderr.String(), "record the run")
	})

	runner.Stop(syscall.SIGUSR1, exitLockFailure, "still trying", "the command succeeded, but this may not have been recorded")
	if holders := clitest.Inspect(t, c.client, "job").Holders; len(holders) > 0 {
		t.Errorf("got the holders %+v, want the lock released", holders)
	}
}

func TestOnceEvery(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	earliest := time.Now().Truncate(time.Hour)
	job := clitest.Start(t, c.Endpoint(0), "once", "job", "--every", "1h", "--", "sh", "-c", "echo $FENCELOCK_TICK")
	got := job.Line()
	latest := time.Now().Add(5 * time.Second).Truncate(time.Hour)
	if got != earliest.UTC().Format(time.RFC3339) && got != latest.UTC().Format(time.RFC3339) {
		t.Errorf("tick %s, want %v", got, latest.UTC())
	}
	job.Wait(app.ExitOK)
}

func TestOnceCountsInItsZone(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	job := clitest.Start(t, c.Endpoint(0), "once", "job", "--cron", "0 0 * * *", "--zone", "Asia/Kolkata", "--", "printenv", tickVariable)
	if got := job.Line(); !strings.HasSuffix(got, "T00:00:00+05:30") {
		t.Errorf("tick %s, want a midnight in India", got)
	}
	job.Wait(app.ExitOK)
}

// An early start mistakes yesterday's success for today's. The warning about that appears even with --quiet.
func TestOnceReportsAnEarlyStart(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	daily := func(name string, at time.Time, script string, flags ...string) string {
		args := []string{"once", name, "--cron", at.Format("4 15 * * *"), "--zone", "UTC", "--ttl", "5m", "--quiet"}
		process := clitest.Start(t, c.Endpoint(0), slices.Concat(args, flags, []string{"--", "sh", "-c", script})...)
		process.Wait(app.ExitOK)
		return process.Stderr.String()
	}
	const warning = "too early to count for the next tick, "
	now := time.Now().UTC().Truncate(time.Minute)
	coming, past := now.Add(time.Hour), now.Add(-time.Hour)

	daily("early", coming, "true")
	if got, want := daily("early", coming, mustNotRun), warning+coming.Format(time.RFC3339); !strings.Contains(got, want) {
		t.Errorf("an early start: got %q, want %q in it", got, want)
	}
	if got := daily("early", coming, mustNotRun, "--tick", coming.AddDate(0, 0, -1).Format(time.RFC3339)); strings.Contains(got, warning) {
		t.Errorf("a start that names its tick: got %q, want no warning", got)
	}

	daily("late", past, "true")
	if got := daily("late", past, mustNotRun); strings.Contains(got, warning) {
		t.Errorf("a late start: got %q, want no warning", got)
	}
}

func TestOnceOnAHostWithSummerTime(t *testing.T) {
	t.Parallel()
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	midnight := time.Date(2026, 1, 5, 0, 0, 0, 0, berlin)
	cmd := &cobra.Command{}
	o := &onceOptions{}
	cmd.Flags().StringVar(&o.every, "every", "", "")

	for every, want := range map[string]time.Time{"day": midnight, "1h": midnight.Add(3 * time.Hour), "24h": {}} {
		if err := cmd.Flags().Set("every", every); err != nil {
			t.Fatal(err)
		}
		if got, _, err := o.chooseTick(cmd, midnight.Add(3*time.Hour)); !got.Tick.Equal(want) || (err != nil) != want.IsZero() {
			t.Errorf("--every %s: got %v, %v, want %v, or an error for the zero time", every, got, err, want)
		}
	}
}

// cron sends its mail only when a command has ended, so even --quiet must not wait for ever.
func TestTickExpires(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	clitest.Lock(t, c.client, "job") // a run that hangs

	// With -E, the exit code is the same whether or not a slow member answers in time.
	args := []string{"once", "job", "--every", "2s", "--quiet", "-E", "125", "--", "sh", "-c", mustNotRun}
	behindARun := clitest.Start(t, c.Endpoint(0), args...)
	withoutCluster := clitest.Start(t, clitest.DeadEndpoint, args...)

	behindARun.Wait(exitLockFailure, "expired after a wait of 2s")
	withoutCluster.Wait(exitLockFailure, "expired after a wait of 2s")
}

// Wrong settings must not cost a whole period, and --quiet must not hide them.
func TestOnceWithoutAnyMember(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	once := func(endpoint string, flags ...string) *clitest.Process {
		args := []string{"once", "job", "--tick", monday, "--quiet", "--request-timeout", "1s"}
		return clitest.Start(t, endpoint, slices.Concat(args, flags, []string{"--", "sh", "-c", mustNotRun})...)
	}

	refused := once(clitest.DeadEndpoint)
	unanswered := once(silent.Addr().String())
	notTLS := once("https://" + newCron(t).Endpoint(0))
	web := httptest.NewUnstartedServer(http.NotFoundHandler())
	web.Config.Protocols = new(http.Protocols)
	web.Config.Protocols.SetUnencryptedHTTP2(true)
	web.Start()
	defer web.Close()
	notGRPC := once(web.Listener.Addr().String())
	patient := once(silent.Addr().String(), "--wait", "1h")

	refused.Wait(exitLockFailure, "no member answers", "connection refused")
	unanswered.Wait(exitLockFailure, "no member answers", "it does not answer")
	notTLS.Wait(exitLockFailure, "no member answers")
	notGRPC.Wait(exitLockFailure, "no member answers")

	require.Eventually(t, time.Minute, 50*time.Millisecond, "the command with --wait reports the silence", func() bool {
		return strings.Contains(patient.Stderr.String(), noAnswer)
	})
	patient.Stop(syscall.SIGTERM, 128+int(syscall.SIGTERM), "interrupted")
}

// There is no cluster, so nothing can have been written.
func TestWrongUsageOfOnce(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"once job -- true":                                  "give --cron",
		"once job --every 1h --cron @daily -- true":         "not both",
		"once job --every 0 -- true":                        "want whole seconds",
		"once job --every fortnight -- true":                `or "day"`,
		"once job --every -1h -- true":                      "at least 1s",
		"once job --every 1500ms -- true":                   "want whole seconds",
		"once job --tick 2026-01-05T00:00:00 -- true":       "and a time zone",
		"once job --tick 2026-01-05T00:00:00.5Z -- true":    "want whole seconds",
		"once job --tick 2999-01-01T00:00:00Z -- true":      "more than an hour ahead",
		"once job --tick 0001-01-01T00:00:00Z -- true":      "invalid tick",
		"once job --every 1h --zone Mars/Olympus -- true":   "unknown zone",
		"once job --every 1h --zone Local -- true":          "unknown zone",
		"once job --every 2d -- true":                       "1 day or 7 days",
		"once job --every 45m -- true":                      `"*/45 * * * *"`,
		"once job --zone UTC --tick " + monday + " -- true": "leave the zone out",
		"once job --every 1h true":                          `want one NAME, then "--"`,
		"once a b --every 1h -- true":                       `want one NAME, then "--"`,
		"once a//b --every 1h -- true":                      "invalid name",
	} {
		clitest.Start(t, clitest.DeadEndpoint, strings.Fields(args)...).Wait(exitLockFailure, want)
	}
}

// A run's owner and error text come from another user, and must not be able to control the terminal.
func TestInspectShowsTheLastRun(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	hostile := "\x1b[2J\n\t" + strings.Repeat("x", 5000)
	runner := newOwnerClient(t, c.Endpoint(0), "ann"+hostile, 0)
	l := clitest.Lock(t, runner, "job")
	tick := job.Job{Name: "job", Tick: time.Date(2026, 1, 5, 0, 0, 0, 0, time.UTC), AtMostOnce: true}
	_, err := job.Start(clitest.Context(t), l.KV(), tick, "ann"+hostile)
	require.NoError(t, err)
	_, err = job.Finish(clitest.Context(t), l.KV(), errors.New("no disk"+hostile))
	require.NoError(t, err)
	require.NoError(t, l.Unlock(clitest.Context(t)))

	seen, _ := clitest.OnTerminal(t, c.Endpoint(0), "", []string{"NO_COLOR=1"}, "inspect", "job")
	for _, want := range []string{"job: free", "failed; the tick will not be retried", monday, `"ann\x1b`, "duration", `"no disk\x1b`} {
		if !strings.Contains(seen, want) {
			t.Errorf("on the screen %q, want it to contain %q", seen, want)
		}
	}
	if strings.ContainsAny(seen, "\x1b\t") {
		t.Errorf("on the screen %q, want no control characters", seen)
	}

	report := clitest.Decode(t, clitest.At(c.Endpoint(0)).Run("inspect", "job", "-o", "json").Want(t, app.ExitOK).Stdout)
	run := report.(map[string]any)["last_run"].(map[string]any)
	if run["tick"] != monday || run["outcome"] != "failed" || run["token"] != l.Token().String() || run["duration_ms"] == nil {
		t.Errorf("last_run %v, want a failure of %s with token %v, and its duration", run, monday, l.Token())
	}

	skipped := c.once(monday, mustNotRun)
	skipped.Wait(exitNotRetried)
	if got := skipped.Stderr.String(); strings.Count(got, "\n") != 1 || strings.Contains(got, "\x1b") {
		t.Errorf("standard error %q, want one line without control characters", got)
	}
}

// Another host has run the tick, so there is nothing to record.
func TestSkippedStartDoesNotWarnOfItsRecord(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	c.start(monday, "true").Wait(app.ExitOK)

	late := c.start(monday, "no-such-command")
	late.Wait(exitNoSuchCommand, "is not in PATH")
	if got := late.Stderr.String(); strings.Contains(got, "may not have been recorded") {
		t.Errorf("got %q, want only the missing command", got)
	}
}
