package console

import (
	"context"
	"errors"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestCacheLastsWhileItIsUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Console{}
		first := c.cacheFor([]string{""})
		for i := range 3 {
			time.Sleep(idleTimeout - time.Second)
			if c.cacheFor([]string{""}) != first {
				t.Fatalf("use %d: got a new cache, want the first one", i)
			}
		}

		time.Sleep(idleTimeout)
		synctest.Wait()
		if got := len(c.caches.values()); got != 0 {
			t.Errorf("got %d caches after the idle timeout, want none", got)
		}
	})
}

// A viewer who leaves keeps no turn, and the failure of that viewer's requests is not shown to others.
func TestViewerWhoLeavesSpoilsNoCache(t *testing.T) {
	t.Parallel()
	c := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	shared := c.cacheFor([]string{""})
	left, leave := context.WithCancel(t.Context())
	leave()

	for range 30 { // Each has an even chance of getting its turn before it notices the cancellation.
		_, _ = shared.get(left, true)
		_, _ = c.latestSurvey(left, false, true)
		_, _ = shared.getJobs(left)
		_, _ = shared.getRecords(left, "a")
		c.readHistory(left, &cachedHistory{}, history.Query{}, require.Timeout)
	}

	turns := map[string]chan struct{}{
		"locks": shared.busy, "jobs": shared.jobsBusy, "records": shared.recordsBusy, "history": c.readingHistory,
		"survey": c.surveyCacheFor(left).busy,
	}
	for name, taken := range turns {
		if len(taken) != 0 {
			t.Errorf("got %d turns taken for the %s, want none", len(taken), name)
		}
	}
	if s := shared.latest.Load(); s != nil {
		t.Errorf("got the snapshot %+v, want none", s)
	}
	if r := c.surveyCacheFor(left).latest.Load(); r != nil {
		t.Errorf("got the survey %+v, want none", r)
	}
	if !shared.jobs.expires.IsZero() {
		t.Errorf("got the jobs %+v, want none", shared.jobs)
	}
}

// A viewer's rights can end between their check and the read. Other viewers must not be told that jobs are missing.
func TestRefusalSpoilsNoJobs(t *testing.T) {
	t.Parallel()
	var faults grpcfault.Injector
	cluster := clustertest.Start(t, 1)
	putOverdueJob(t, cluster.Client(t), "nightly")
	shared := newConsole(t, client.Config{Endpoints: cluster.Endpoints(), DialOptions: faults.DialOptions()}).cacheFor([]string{""})

	faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
	require.Eventually(t, require.Timeout, 50*time.Millisecond, "the viewer is refused", func() bool {
		shared.jobs = jobList{}
		_, err := shared.getJobs(t.Context())
		return errors.Is(err, rpctypes.ErrPermissionDenied)
	})
	if !shared.jobs.expires.IsZero() {
		t.Errorf("got the jobs %+v in the cache, want none", shared.jobs)
	}
}

// Whatever has expired is read again, inherits no old verdict, and gets a new expiry.
func TestExpiredDataIsReplaced(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	shared := c.cacheFor([]string{""})
	now := time.Now()
	old := now.Add(-time.Hour)

	t.Run("snapshot", func(t *testing.T) {
		expired := &snapshot{at: old, expires: old, read: old, stuck: 1, unchecked: 1}
		v := &viewer{Request: httptest.NewRequestWithContext(t.Context(), "GET", Path, nil), prefixes: shared.prefixes, stream: true}
		var s *snapshot
		require.Eventually(t, require.Timeout, 50*time.Millisecond, "the locks and members are read", func() bool {
			shared.latest.Store(expired)
			c.surveyCacheFor(t.Context()).latest.Store(&surveyResult{members: make([]member, 3), at: old})
			s = require.Must(c.snapshotFor(v))(t)
			return s.read.After(old) && s.surveyed.After(old)
		})

		if s.stuck != 0 || s.unchecked != 0 || len(s.members) != 1 || !s.expires.After(now) {
			t.Errorf("got %+v, want no stuck or unchecked lock, one member, and a new expiry", s)
		}
	})

	t.Run("jobs", func(t *testing.T) {
		putOverdueJob(t, cluster.Client(t), "new")
		require.Eventually(t, require.Timeout, 50*time.Millisecond, "the jobs are read", func() bool {
			shared.jobs = jobList{jobs: []listedJob{{name: "forgotten"}}, complete: true, searched: true, expires: old}
			return require.Must(shared.getJobs(t.Context()))(t).complete
		})

		if got := shared.jobs; len(got.jobs) != 1 || got.jobs[0].name != "new" || !got.expires.After(now) {
			t.Errorf("got %+v, want only the new job, and a new expiry", got)
		}
	})

	t.Run("history", func(t *testing.T) {
		var h cachedHistory
		require.Eventually(t, require.Timeout, 50*time.Millisecond, "the history is read", func() bool {
			h = cachedHistory{at: old, expires: old, err: context.DeadlineExceeded}
			c.readHistory(t.Context(), &h, history.Query{}, require.Timeout)
			return h.at.After(old)
		})

		if h.err != nil || !h.expires.After(now) {
			t.Errorf("got the error %v and the expiry %v, want no error and a new expiry", h.err, h.expires)
		}
	})
}
