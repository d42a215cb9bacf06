package binary

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// The token floor says nothing about the time, and the last host is restored in a later second than the others.
func TestRestoreRepeatsNoTickThatRunsAtMostOnce(t *testing.T) {
	t.Parallel()
	endpoint, file := clustertest.FreeAddress(t), filepath.Join(t.TempDir(), "backup.db")
	text := func(tick time.Time) string { return tick.UTC().Format(time.RFC3339) }
	once := func(name string, tick time.Time, more ...string) result {
		return run(t, append([]string{"once", name, "--endpoints", endpoint, "--tick", text(tick)}, more...)...)
	}
	strict := []string{"--at-most-once", "--", "echo", "ran"}
	elsewhere := append([]string{"--namespace", "other"}, strict...)
	nextSecond := func() time.Time {
		next := time.Now().Truncate(time.Second).Add(time.Second)
		time.Sleep(time.Until(next))
		return next
	}

	args := program.MemberArgs(filepath.Join(t.TempDir(), "data"), endpoint, clustertest.FreeAddress(t))
	old := program.Start(t, append(args, "--token-floor", "1")...)
	old.AwaitLine(t, "ready ")
	known := time.Now().Add(-24 * time.Hour)
	once("invoices", known, strict...).want(t, 0)
	once("invoices", known, elsewhere...).want(t, 0)
	broken := filepath.Join(t.TempDir(), "broken") // a run that cannot start is not recorded as one that runs at most once
	require.NoError(t, os.WriteFile(broken, []byte("#!/missing/interpreter\n"), 0o700))
	if r := once("never-ran", known, "--at-most-once", "--", broken); r.code == 0 {
		t.Fatal("started a script without an interpreter")
	}
	once("report", known, "--", "true").want(t, 0)
	run(t, "snapshot", "save", file, "--endpoints", endpoint).want(t, 0)
	old.Stop(t, syscall.SIGKILL)

	c, api := program.NewCluster(t), clustertest.FreeAddress(t)
	c.Args[0] = append(c.Args[0], "--listen-http", api)
	endpoint = c.Endpoints[0]
	var forgotten time.Time
	var members []*program.Process
	for i, dir := range c.Dirs {
		if i == len(c.Dirs)-1 {
			forgotten = nextSecond()
		}
		run(t, "snapshot", "restore", file, "--data-dir", dir, "--token-floor", "5000").want(t, 0)
		members = append(members, c.StartMember(t, i))
	}
	for _, member := range members {
		member.AwaitLine(t, "ready ")
	}

	const why = "before the cluster was restored"
	for _, endpoint = range c.Endpoints {
		once("invoices", forgotten, strict...).want(t, 122, why, "jobs forget invoices")
	}
	once("invoices", forgotten, "--", "true").want(t, 122, why)
	once("invoices", forgotten, elsewhere...).want(t, 122, why)
	once("never-ran", known, strict...).want(t, 122, why)
	if got := once("invoices", known, strict...).want(t, 0).stdout; got != "" {
		t.Errorf("got %q for the tick that has succeeded, want no run", got)
	}

	locks := locktest.NewClient(t, client.Config{Endpoints: c.Endpoints[:]})
	job := recipe.Job{Name: "invoices", Tick: forgotten, AtMostOnce: true}
	_, err := recipe.Once(t.Context(), locks, job, func(context.Context, *client.Lock, time.Time) error { return nil })
	locktest.WantError(t, "a forgotten tick", err, recipe.ErrSkipped)

	held := strings.TrimSpace(run(t, "acquire", "invoices", "--ttl", "1h", "--reason", "test", "--endpoints", endpoint).want(t, 0).stdout)
	url := "http://" + api + "/v1/runs/invoices?at_most_once=true&tick=" + text(forgotten)
	request := require.Must(http.NewRequestWithContext(t.Context(), http.MethodPost, url, nil))(t)
	request.Header.Set("Fencing-Token", held)
	response := require.Must(http.DefaultClient.Do(request))(t)
	defer response.Body.Close()
	if body := string(require.Must(io.ReadAll(response.Body))(t)); response.StatusCode != http.StatusConflict || !strings.Contains(body, why) {
		t.Errorf("got %d and %s, want 409 and %q", response.StatusCode, body, why)
	}
	run(t, "release", held, "--endpoints", endpoint).want(t, 0)

	wantRun := func(what string, r result) {
		t.Helper()
		if r.want(t, 0).stdout != "ran\n" {
			t.Errorf("%s has not run: %s", what, r.stderr)
		}
	}
	wantRun("a job that may repeat a tick", once("report", known.Add(time.Hour), "--", "echo", "ran"))
	once("report", forgotten, strict...).want(t, 122, why) // that run has kept the time of the restore
	wantRun("a new job", once("new", forgotten, strict...))
	wantRun("a tick after the restore", once("invoices", nextSecond(), strict...))
	run(t, "jobs", "forget", "never-ran", "--endpoints", endpoint).want(t, 0)
	wantRun("a tick that the operator has cleared", once("never-ran", known, strict...))
}
