package console

import (
	"errors"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/job"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestLastRun(t *testing.T) {
	cfg := client.Config{Endpoints: clustertest.Start(t, 1).Endpoints(), Owner: "ann"}
	s := newConsole(t, cfg)
	c, err := client.New(cfg)
	require.NoError(t, err)
	defer c.Close()
	start := func() *client.Lock {
		l, err := c.Lock(t.Context(), "cron/job")
		require.NoError(t, err)
		_, err = job.Start(t.Context(), l.KV(), job.Job{Name: "cron/job", Tick: time.Date(2026, 1, 5, 2, 0, 0, 0, time.UTC)}, l.Claims()[0].Owner)
		require.NoError(t, err)
		return l
	}
	const page = "/lock?name=cron%2Fjob"

	l := start()
	await(t, s, page, ">running<")
	require.NoError(t, l.Unlock(t.Context()))
	await(t, s, page, ">interrupted<")

	l = start()
	_, err = job.Finish(t.Context(), l.KV(), errors.New("no disk"))
	require.NoError(t, err)
	require.NoError(t, l.Unlock(t.Context()))
	for _, want := range []string{"is free", ">failed<", "2026-01-05 02:00:00 UTC", "ann, with token " + l.Token().String(), "and took", "no disk"} {
		await(t, s, page, want)
	}
	await(t, s, "?q=cron/job", `Open <a href="/console`+page+`">`)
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
		_, err := c.Acquire(t.Context(), client.Request{Names: []string{"job"}, MaxSilence: limit})
		require.NoError(t, err)
	}
	const why = "<q>the holder gave it up after 1s without progress</q>"
	for _, want := range []string{why, "It gives the lock up after 1h0m0s without progress.", "Only the holder knows when it last advanced"} {
		await(t, s, "/lock?name=job", want)
	}
	await(t, s, "/history?of=job", why)
}
