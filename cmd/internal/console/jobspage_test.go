package console

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// The pages follow a job from its first run until it is forgotten.
func TestOverdueJobIsShown(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	ctx := t.Context()
	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints(), TTL: 10 * time.Minute})

	const name = "cron/invoices"
	schedule, err := job.NewSchedule(0, "CRON_TZ=Europe/Berlin 0 6 * * *", nil)
	require.NoError(t, err)
	startRun := func() *client.Lock {
		held, err := c.client.Lock(ctx, name)
		require.NoError(t, err)
		tick := time.Date(2024, 3, 30, 5, 0, 0, 0, time.UTC) // the day before summer time
		_, err = job.Start(ctx, held.KV(), job.Job{Name: name, Schedule: schedule, Tick: tick}, "host-1")
		require.NoError(t, err)
		return held
	}

	held := startRun()
	awaitPage(t, c, "/jobs", ">running<")
	require.NoError(t, held.Unlock(ctx))
	awaitPage(t, c, "/jobs", ">interrupted<")
	awaitPage(t, c, "/jobs", "Its host crashed or lost the lock")
	awaitPage(t, c, strings.TrimPrefix(lock{Lock: diagnose.Lock{Name: name}}.Link(), Path), "2024-03-30 06:00:00 CET")

	_, err = job.Finish(ctx, startRun().KV(), errors.New("no paper"))
	require.NoError(t, err)
	page := awaitPage(t, c, "/jobs", ">failed<")
	for _, want := range []string{"no paper", "host-1", "0 6 * * * (Europe/Berlin)", "31 Mar 2024 06:00 CEST", "never succeeded"} {
		if !strings.Contains(page, want) {
			t.Errorf("the page does not say %q: %s", want, page)
		}
	}
	awaitPage(t, c, "", `<h1><a href="/console/jobs">The job cron/invoices</a> <span class="warn">has failed and is overdue.`)

	etcd := cluster.Client(t)
	_, err = etcd.Put(ctx, c.space.Queue("stuck")+"1", "") // a holder that never expires
	require.NoError(t, err)
	_, err = etcd.Put(ctx, c.space.Queue("stuck")+"2", "")
	require.NoError(t, err)
	awaitPage(t, c, "", `is stuck.</span> <a href="/console/jobs">The job cron/invoices`)

	_, err = etcd.Delete(ctx, c.space.Record(name, keys.RunKey))
	require.NoError(t, err)
	awaitPage(t, c, "/jobs", "No job has run yet.")
}

func TestJobInItsHostsZone(t *testing.T) {
	t.Parallel()
	c := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints(), TTL: 10 * time.Minute})
	tokyo := time.FixedZone("Local", 9*60*60)
	schedule, err := job.NewSchedule(24*time.Hour, "", tokyo)
	require.NoError(t, err)

	held, err := c.client.Lock(t.Context(), "daily")
	require.NoError(t, err)
	tick := time.Date(2024, 3, 30, 0, 0, 0, 0, tokyo)
	_, err = job.Start(t.Context(), held.KV(), job.Job{Name: "daily", Schedule: schedule, Tick: tick}, "host-1")
	require.NoError(t, err)

	awaitPage(t, c, "/jobs", "every 1d (the host")
	awaitPage(t, c, "/jobs", "31 Mar 2024 00:00 ")
}

func TestMoreJobsThanRows(t *testing.T) {
	list := jobList{jobs: slices.Repeat([]listedJob{{name: "a", state: jobOnSchedule, zone: time.UTC}}, maxJobRows+1)}
	list.jobs[maxJobRows].name = "last"

	for query, want := range map[string]int{"": maxJobRows, "LAST": 1} {
		p := newJobsPage(list, query, time.Now())
		if got := len(p.Sections[0].Rows); got != want || p.Status == "" {
			t.Errorf("search %q: got %d rows and the status %q, want %d rows and a status", query, got, p.Status, want)
		}
	}
}

func TestOverdueJobsKeepTheirFailures(t *testing.T) {
	idle := listedJob{name: "a", state: jobOverdue, run: keys.Run{Outcome: keys.Succeeded}}
	failing := listedJob{name: "a", state: jobOverdue, run: keys.Run{Outcome: keys.Failed}}
	for want, jobs := range map[string][]listedJob{
		"is overdue":                            {idle},
		"has failed and is overdue":             {failing},
		"are overdue":                           {idle, idle},
		"are overdue, and 1 of them has failed": {idle, failing},
		"have failed and are overdue":           {failing, failing},
	} {
		if got := (jobList{jobs: jobs}).alert(jobOverdue).Predicate; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestIncompleteJobsAreNotCalledFine(t *testing.T) {
	var list jobList
	for _, got := range []string{newJobsPage(list, "", time.Now()).Warning, list.frontPageNote()} {
		if !strings.Contains(got, jobsIncomplete) {
			t.Errorf("got %q, want %q", got, jobsIncomplete)
		}
	}
}
