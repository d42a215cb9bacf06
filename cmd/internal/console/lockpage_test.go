package console

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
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
	wantNoText(t, page, "do not wait", "your roles") // the page also offers to wait
	if strings.Contains(page, "expires") || strings.Contains(page, "Fences in databases") || strings.Contains(page, "other fences") {
		t.Errorf("got %s, want nothing about an expiry, and no caveat about fences before a break", page)
	}

	info, err := s.client.Inspect(t.Context(), "b")
	require.NoError(t, err)
	require.NoError(t, s.client.Break(t.Context(), client.Claim{Lock: "b", Token: info.Holders[0].Token}, "hung"))
	awaitPage(t, s, "/lock?name=b", "A previous holder may still be running.</span> Fences in databases")
}

// putClaimOf adds a claim in a session of its own. With a reason, it is a manual hold.
func putClaimOf(t *testing.T, s *Console, name string, claimant keys.Claimant) (lease int64, token string) {
	t.Helper()
	etcd, queue := s.client.Etcd(), s.space.Queue(name)
	id := require.Must(etcd.Grant(t.Context(), 600))(t).ID
	value := keys.ClaimValue{Claimant: claimant, Mode: keys.Exclusive, Since: time.Now()}
	key := keys.ClaimIn(queue, int64(id), len(queue))
	if claimant.Reason != "" {
		value.Kind = keys.KindHold
		key = queue + "hold" // a hold's key does not name its lease
	}
	resp := require.Must(etcd.Put(t.Context(), key, value.Encode(), clientv3.WithLease(id)))(t)
	return int64(id), fmt.Sprint(resp.Header.Revision)
}

// A command inside orders/1 waits for another lock. A viewer of orders/ alone must not learn of that lock.
func TestHolderWaitsForAnotherLock(t *testing.T) {
	t.Parallel()
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	putClaimOf(t, s, "billing/ledger", keys.Claimant{Owner: "dana"})
	outer, token := putClaimOf(t, s, "orders/1", keys.Claimant{Owner: "ann"})
	putClaimOf(t, s, "orders/1", keys.Claimant{Owner: "ben"})
	inside := map[string]string{keys.OuterSessionsLabel: keys.OuterSessions{outer}.String()}
	putClaimOf(t, s, "billing/ledger", keys.Claimant{Owner: "ann", Labels: inside})

	const path, wait = "/lock?name=orders/1", "ann, nested inside the lock orders/1, is waiting for billing/ledger, which dana holds"
	wantNoText(t, awaitPage(t, s, path, wait), "hung")
	awaitPage(t, s, path, "on billing/ledger first")
	awaitPage(t, s, path, `<a href="/console/lock?kind=lock&amp;name=billing%2Fledger">`)
	_, form, _ := strings.Cut(awaitPage(t, s, path+"&break="+token, "This holder is itself waiting"), `id="break"`)
	if !strings.Contains(form, wait) {
		t.Errorf("got the form %s, want %q in it", form, wait)
	}

	v := &viewer{Request: httptest.NewRequestWithContext(t.Context(), "GET", Path+path+"&break="+token, nil)}
	v.prefixes = []string{"orders/"}
	page, _, err := s.render(v, s.lockPage, "body")
	require.NoError(t, err)
	wantNoText(t, string(page), "billing", "dana")
	if want := "waiting for a lock that your roles do not allow you to see"; !strings.Contains(string(page), want) {
		t.Errorf("got %s, want %q in it", page, want)
	}
}

func TestBreakFormSaysWhoIsNotified(t *testing.T) {
	t.Parallel()
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	s.config.Break = true
	process := require.Must(s.client.Lock(t.Context(), "process"))(t)
	_, hold := putClaimOf(t, s, "hold", keys.Claimant{Owner: "dana", Reason: "repair"})

	wantNoText(t, awaitPage(t, s, "/lock?name=process&break="+process.Token().String(), "sent to the holder"), "Nobody is notified")
	page := awaitPage(t, s, "/lock?name=hold&break="+hold, "Nobody is notified")
	wantNoText(t, page, "sent to the holder")
	if want := "Reason (recorded in the history)"; !strings.Contains(page, want) {
		t.Errorf("got %s, want %q in it", page, want)
	}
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
