//go:build release && linux

package interop

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/require"
)

// An old server passes a lock from one client to another at once, whether the other has
// just arrived or has been waiting. With etcd's own recipe a hand-over takes 100 ms.
func TestHandOver(t *testing.T) {
	const (
		handOvers = 31 // enough that a few outliers do not move the median
		slowest   = 40 * time.Millisecond
	)
	s := startEtcd35(t)
	etcd, clients := s.newEtcd(t, ""), []*client.Client{s.newClient(t, ""), s.newClient(t, "")}

	for when, watchers := range map[string]int{"at once": 0, "after a while": 1} {
		held := mustLock(t, clients[0], when)
		took := make([]time.Duration, handOvers)
		for i := range took {
			waiting := goLock(clients[(i+1)%2], when)
			awaitQueue(t, etcd, when, 2)
			require.Eventually(t, require.Timeout, pollInterval, "the waiter watches", func() bool { return s.watchers(t) >= watchers })

			since := time.Now()
			mustUnlock(t, held)
			held = receive(t, waiting)
			took[i] = time.Since(since)
		}
		mustUnlock(t, held)

		slices.Sort(took)
		if median := took[handOvers/2]; median > slowest {
			t.Errorf("hand-over %s: median %v, want at most %v", when, median, slowest)
		}
	}
}

// watchers returns the number of watches that the server reports.
func (s server) watchers(t *testing.T) (n int) {
	t.Helper()
	resp, err := http.Get("http://" + s.endpoint + "/metrics")
	must(t, "metrics", err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	must(t, "metrics", err)

	_, after, _ := strings.Cut(string(text), "\netcd_debugging_mvcc_watcher_total ")
	must(t, "the count of watchers", errOf(fmt.Sscan(after, &n)))
	return n
}
