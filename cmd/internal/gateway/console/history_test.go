package console

import (
	"bufio"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/test/require"
)

// A lock's page shows the last holders that the console has seen, and more on request.
func TestPastHolders(t *testing.T) {
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	await(t, s, "", "Nothing is locked")
	for range 9 {
		l, err := s.client.Lock(t.Context(), "a")
		require.NoError(t, err)
		require.NoError(t, l.Unlock(t.Context()))
	}
	page := await(t, s, "/lock?name=a", "Show 3 more")
	if n := strings.Count(page, "Released "); n != 6 {
		t.Errorf("got %d past holders, want 6: %s", n, page)
	}
	if n := strings.Count(await(t, s, "/lock?name=a&all=1", "Show fewer"), "Released "); n != 9 {
		t.Errorf("the full page has %d past holders, want 9", n)
	}
}

// A waiter whose session ends has never held the lock, even if it is older than the watch.
func TestLostWaiterIsNoPastHolder(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	for _, owner := range []string{"ann", "ben", "eve"} {
		putClaim(t, etcd, s.space.Queue("a"), owner, 0)
	}
	await(t, s, "/lock?name=a", "2 waiting")
	info, err := s.client.Inspect(t.Context(), "a")
	require.NoError(t, err)
	for _, claim := range []client.Claim{info.Waiters[0], info.Holders[0]} {
		_, err = etcd.Revoke(t.Context(), clientv3.LeaseID(claim.Lease))
		require.NoError(t, err)
	}
	if page := await(t, s, "/lock?name=a", "Lost "); strings.Contains(page, ">ben<") || !strings.Contains(page, ">ann<") {
		t.Errorf("want ann as the only past holder: %s", page)
	}
}

// If a lock was granted before the history begins, its age comes from its claim. Its page keeps
// updating while nothing is written.
func TestLongHold(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	putClaim(t, cluster.Client(t), s.space.Queue("a"), "ann", 3*time.Hour)
	server := httptest.NewServer(s)
	defer server.Close()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL+"/console/lock?name=a", nil)
	require.NoError(t, err)
	r.Header.Set("Accept", "text/event-stream")
	resp, err := server.Client().Do(r)
	require.NoError(t, err)
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	for pages := 0; pages < 3; {
		if !lines.Scan() {
			t.Fatalf("the stream ended after %d pages: %v", pages, lines.Err())
		}
		if line := lines.Text(); strings.Contains(line, "has held it for 3 h") {
			pages++
		} else if strings.Contains(line, "has held it") {
			t.Fatalf("got %s, want 3 h", line)
		}
	}
}

// Nothing runs before the first viewer comes, or after the last one has been gone for a while.
func TestIdleConsole(t *testing.T) {
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	if n := len(s.caches); n != 0 {
		t.Errorf("got %d caches before the first page, want none", n)
	}
	await(t, s, "", "Nothing is locked")
	s.cacheFor([]string{""}).idle.Reset(0)
	s.watches.Wait()
	await(t, s, "", "Nothing is locked")
}
