package console

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestLastRun(t *testing.T) {
	cfg := client.Config{Endpoints: clustertest.Start(t, 1).Endpoints(), Owner: "ann"}
	s := newConsole(t, cfg)
	c, err := client.New(cfg)
	require.NoError(t, err)
	defer c.Close()

	startRun := func() *client.Lock {
		l, err := c.Lock(t.Context(), "cron/job")
		require.NoError(t, err)
		spec := job.Job{Name: "cron/job", Tick: time.Date(2026, 1, 5, 2, 0, 0, 0, time.UTC)}
		_, err = job.Start(t.Context(), l.KV(), spec, l.Claim().Owner)
		require.NoError(t, err)
		return l
	}
	const page = "/lock?name=cron%2Fjob"

	l := startRun()
	awaitPage(t, s, page, ">running<")
	require.NoError(t, l.Unlock(t.Context()))
	awaitPage(t, s, page, ">interrupted<")

	l = startRun()
	_, err = job.Finish(t.Context(), l.KV(), errors.New("no disk"))
	require.NoError(t, err)
	require.NoError(t, l.Unlock(t.Context()))

	runBy := "ann, with token " + l.Token().String()
	for _, want := range []string{"is free", ">failed<", "2026-01-05 02:00:00 UTC", runBy, "and took", "no disk"} {
		awaitPage(t, s, page, want)
	}
	awaitPage(t, s, "?q=cron/job", `Open <a href="/console`+page+`">`)
}

// The cluster cannot tell whether a holder is working, hung or has just crashed, so the pages lead with the longest wait.
// After a break, they do not suggest that the holder is shut out everywhere.
func TestHungHolder(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	for _, name := range []string{"a", "b"} {
		putClaim(t, cluster.Client(t), s.space.Queue(name), "ann", 5*time.Hour)
	}
	putClaim(t, cluster.Client(t), s.space.Queue("a"), "ben", time.Minute)
	putClaim(t, cluster.Client(t), s.space.Queue("b"), "cid", 2*time.Hour)

	awaitPage(t, s, "", `<h1>The longest wait is 2 h, for <a href="/console/lock?name=b">`)
	awaitPage(t, s, "/lock?name=b", "cid has been waiting for 2 h.")
	page := awaitPage(t, s, "/lock?name=b", "a hung process can keep renewing")
	if strings.Contains(page, "expires") || strings.Contains(page, "Fences in databases") || strings.Contains(page, "other fences") {
		t.Errorf("got %s, want nothing about an expiry, and no caveat about fences before a break", page)
	}

	info, err := s.client.Inspect(t.Context(), "b")
	require.NoError(t, err)
	require.NoError(t, s.client.Break(t.Context(), client.Claim{Lock: "b", Token: info.Holders[0].Token}, "hung"))
	awaitPage(t, s, "/lock?name=b", "A previous holder may still be running.</span> Fences in databases")
}

// The first holder hangs, and the second has a limit that it does not reach.
func TestLimits(t *testing.T) {
	t.Parallel()
	cfg := client.Config{Endpoints: clustertest.Start(t, 1).Endpoints(), Owner: "ann"}
	s := newConsole(t, cfg)
	c, err := client.New(cfg)
	require.NoError(t, err)
	defer c.Close()

	for _, limit := range []time.Duration{time.Second, time.Hour} {
		_, err := c.Acquire(t.Context(), "job", client.Options{MaxSilence: limit})
		require.NoError(t, err)
	}

	const why = "<q>the holder gave it up after 1s without progress</q>"
	const limit = "It is configured to give up the lock after 1h0m0s without progress."
	for _, want := range []string{why, limit, "Only the holder knows when it last made progress"} {
		awaitPage(t, s, "/lock?name=job", want)
	}
	awaitPage(t, s, "/history?of=job", why)
}
