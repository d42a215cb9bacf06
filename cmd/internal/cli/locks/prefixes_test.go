//go:build long && unix

package locks

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestOwnPrefixes(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	anyone := clitest.At(cluster.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m")
	run := func(t *testing.T, c clitest.Caller, command string) string {
		t.Helper()
		r := c.Run(strings.Fields(command)...)
		if r.Code != app.ExitOK {
			t.Fatalf("%s: got exit code %d, want success: %s", command, r.Code, r.Stderr)
		}
		return r.Stdout
	}

	const hold = " --ttl 1h --reason test"
	for _, name := range []string{"t/b/1", "t/a/eu/1", "other/1"} {
		run(t, anyone, "acquire "+name+hold)
	}
	for _, name := range []string{"t/b/job", "other/job", "t/a/job"} {
		clitest.Start(t, cluster.Endpoint(0), "once", name, "--every", "1h", "--ttl", "1m", "--", "true").Wait(app.ExitOK)
	}
	for _, command := range []string{
		"acquire t/b/2" + hold, "acquire t/a/2" + hold,
		"auth grant team --prefix t/a/", "auth grant team --prefix t/a/eu/", "auth grant team --prefix t/b/ --read-only",
		"auth grant new --prefix new/", "auth user add idle", "auth user add root", "auth enable",
	} {
		run(t, anyone.With("FENCELOCK_NEW_PASSWORD=secret"), command)
	}

	as := func(user string) clitest.Caller {
		return anyone.With("FENCELOCK_CLIENT_USER="+user, "FENCELOCK_CLIENT_PASSWORD=secret")
	}
	root, team := as("root"), as("team")
	awaitHistory(t, root, "t/a/2", "t/")

	t.Run("lists", func(t *testing.T) {
		for command, want := range map[string][]string{"locks": {"t/a/2", "t/a/eu/1", "t/b/1", "t/b/2"}, "jobs": {"t/a/job", "t/b/job"}} {
			if got := regexp.MustCompile(`(?m)^\w+/\S+`).FindAllString(run(t, team, command), -1); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", command, got, want)
			}
		}
		as("new").Run("locks").Want(t, app.ExitOK, "under new/, which is all that this user may read")
	})

	// The team's prefixes cover everything under t/, so the member's answer for t/ is the reference.
	t.Run("history", func(t *testing.T) {
		variants := []string{"--event acquired --limit 3", "--at 0s"}
		for limit := 1; limit <= 11; limit++ {
			variants = append(variants, "--limit "+strconv.Itoa(limit))
		}

		events := regexp.MustCompile(`"kind":.*"lock":.*`)
		for _, flags := range variants {
			got := events.FindAllString(run(t, team, "history -o json "+flags), -1)
			want := events.FindAllString(run(t, root, "history t/ -o json "+flags), -1)
			if len(got) == 0 || !slices.Equal(got, want) {
				t.Errorf("%s: got\n%s\nwant\n%s", flags, strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
		}

		if got := run(t, team, "history --limit 7"); !strings.Contains(got, "under t/a/ and t/b/") || !strings.Contains(got, "Stopped at") {
			t.Errorf("got %s, want the prefixes and a warning about the limit", got)
		}
	})

	t.Run("refusals", func(t *testing.T) {
		for _, command := range []string{"locks", "jobs", "history", "watch"} {
			as("idle").Run(command).Want(t, app.ExitFailure, `"idle"`, "has no prefixes")
			team.Run(command, "other/").Want(t, app.ExitFailure, `the prefix "other/"`)
		}
		for command, want := range map[string]string{
			"history --event admin":             "leave that kind out",
			"locks t":                           `did you mean "t/"?`,
			"jobs t":                            `did you mean "t/"?`,
			"watch t":                           `did you mean "t/"?`,
			"inspect other/1":                   `the prefix "other/"`,
			"acquire t/b/3" + hold:              `the prefix "t/b/"`,
			"lock other/2 -- true":              `the prefix "other/"`,
			"once other/job --every 1h -- true": `the prefix "other/"`,
			"kv get plain k --peek":             "access to all locks",
		} {
			screen, _ := clitest.OnTerminal(t, cluster.Endpoint(0), "", team.Env, strings.Fields(command)...)
			if got := strings.Join(strings.Fields(screen), " "); !strings.Contains(got, want) || strings.Contains(got, "auth grant") {
				t.Errorf("%s: got %q, want %q, and no advice to grant by hand", command, got, want)
			}
		}
	})

	t.Run("a deadlock across two prefixes", func(t *testing.T) {
		connect := func(owner string) *client.Client {
			return locktest.NewClient(t, client.Config{
				Endpoints: cluster.Endpoints(), Owner: owner, Username: "root", Password: "secret", RequestTimeout: clitest.Timeout,
			})
		}
		ann, ben := connect("ann"), connect("ben")
		clitest.Lock(t, ann, "t/a/x")
		clitest.Lock(t, ben, "t/b/x")
		startWaiting(t, ann, "other/1", 1)
		startWaiting(t, ben, "t/a/x", 1)
		if findings, _ := inspected(t, team, "t/a/x"); strings.Contains(findings, "other/") || strings.Contains(findings, "skipped") {
			t.Errorf("got %s, want nothing about the locks that the user may not read", findings)
		}

		startWaiting(t, ann, "t/b/x", 1)
		if findings, deadlock := inspected(t, team, "t/a/x"); len(deadlock) != 2 {
			t.Errorf("got the deadlock %v, want ann and ben: %s", deadlock, findings)
		}
	})

	t.Run("watch", func(t *testing.T) {
		var stdout, stderr clitest.Output
		ctx, cancel := context.WithCancel(clitest.Context(t))
		defer cancel()
		exited := make(chan int, 1)
		go func() {
			exited <- clitest.Run(ctx, app.Process{Args: []string{"watch"}, Env: team.Env, Stdout: &stdout, Stderr: &stderr})
		}()

		round := 0
		require.Eventually(t, clitest.Timeout, 50*time.Millisecond, "events of both prefixes", func() bool {
			round++
			for _, prefix := range []string{"other/", "t/a/eu/", "t/b/"} {
				run(t, root, "acquire "+prefix+"new"+strconv.Itoa(round)+hold)
			}
			return strings.Contains(stdout.String(), "t/a/eu/") && strings.Contains(stdout.String(), "t/b/")
		})

		run(t, root, "auth revoke team --prefix t/b/")
		code := <-exited
		clitest.Result{Code: code, Stderr: stderr.String()}.Want(t, app.ExitFailure, `the prefix "t/b/"`)
		for line := range strings.Lines(stdout.String()) {
			if strings.Contains(line, "other/") || strings.Count(stdout.String(), line) > 1 {
				t.Errorf("got %q, want only the team's events, each once", line)
			}
		}
	})
}
