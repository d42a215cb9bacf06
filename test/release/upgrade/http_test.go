//go:build release && linux

package upgrade

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// httpLoad is three workers that increment one counter under a lock, following docs/guides/http.md. Each request goes to the
// next member, so a lock that one version grants is used and released through the other.
type httpLoad struct {
	cluster  *cluster
	workers  sync.WaitGroup
	stopping atomic.Bool
	requests atomic.Int64

	holders atomic.Int64 // workers that believe they hold the lock
	token   atomic.Int64 // of the last grant
	counter atomic.Int64 // the last acknowledged value
}

func startHTTPLoad(t *testing.T, c *cluster) *httpLoad {
	l := &httpLoad{cluster: c}
	pace := time.Tick(20 * time.Millisecond) // leaves processor time for the other clients
	for range 3 {
		l.workers.Go(func() {
			for !l.stopping.Load() {
				<-pace
				if err := l.increment(t.Context()); err != nil {
					if t.Context().Err() == nil {
						t.Errorf("over HTTP: %v", err)
					}
					l.stopping.Store(true)
				}
			}
		})
	}

	t.Cleanup(l.workers.Wait)
	return l
}

// awaitProgress waits for five more increments.
func (l *httpLoad) awaitProgress(t *testing.T) {
	t.Helper()
	want := l.counter.Load() + 5
	require.Eventually(t, testTimeout, 20*time.Millisecond, "the HTTP clients write", func() bool {
		if l.stopping.Load() {
			t.FailNow() // a worker has reported why
		}
		return l.counter.Load() >= want
	})
}

func (l *httpLoad) finish(t *testing.T) {
	l.stopping.Store(true)
	l.workers.Wait()
	t.Logf("over HTTP: %d increments", l.counter.Load())
}

// increment takes the lock, increments the counter, and releases the lock. It returns an error if a promise is broken.
func (l *httpLoad) increment(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()

	lock := "/locks/http/counter?session=hold-" + rand.Text()
	granted, err := l.send(ctx, http.MethodPost, lock+"&wait=10&ttl=60", nil, "")
	if err != nil || granted.status != http.StatusOK {
		return fmt.Errorf("acquire: got %v, %v; want status 200", granted, err)
	}
	var grant struct {
		Sequencer string
		Token     int64 `json:",string"`
	}
	if err := json.Unmarshal([]byte(granted.body), &grant); err != nil {
		return err
	}

	if l.holders.Add(1) > 1 {
		return fmt.Errorf("%s was granted while another worker held the lock", grant.Sequencer)
	}
	if last := l.token.Swap(grant.Token); grant.Token <= last {
		return fmt.Errorf("got the token %d after %d, want a higher one", grant.Token, last)
	}

	const record = "/kv/http/counter?key=n"
	header := http.Header{"Fencing-Token": {grant.Sequencer}}
	read := func(want int64) error {
		got, err := l.send(ctx, http.MethodGet, record, header, "")
		header.Set("Fence-Revision", got.revision)
		if err != nil || (got.body != strconv.FormatInt(want, 10) && (want > 0 || got.status != http.StatusNotFound)) {
			return fmt.Errorf("read: got %v, %v; want the value %d", got, err, want)
		}
		return nil
	}

	value := l.counter.Load()
	if err := read(value); err != nil {
		return err
	}

	written, err := l.send(ctx, http.MethodPut, record, header, strconv.FormatInt(value+1, 10))
	switch {
	case written.status == http.StatusPreconditionFailed && written.retried: // an earlier attempt must have been applied
		header.Del("Fence-Revision")
		if err := read(value + 1); err != nil {
			return err
		}
	case err != nil || written.status >= 300:
		return fmt.Errorf("write: got %v, %v; want success", written, err)
	}
	l.counter.Add(1)

	l.holders.Add(-1)
	released, err := l.send(ctx, http.MethodDelete, lock, nil, "")
	if err != nil || (released.status >= 300 && !released.retried) {
		return fmt.Errorf("release: got %v, %v; want success", released, err)
	}
	return nil
}

type response struct {
	status         int
	body, revision string
	retried        bool
}

// send sends a request to one member after another, until it gets a definite answer.
func (l *httpLoad) send(ctx context.Context, method, path string, header http.Header, body string) (r response, err error) {
	attempts := 0
	err = world.Until(ctx, func() error {
		attempts++
		m := l.cluster.members[int(l.requests.Add(1))%len(l.cluster.members)]
		req, err := http.NewRequestWithContext(ctx, method, "http://"+m.http+"/v1"+path, strings.NewReader(body))
		if err != nil {
			return world.Permanent{Err: err}
		}
		req.Header = header.Clone()
		req.Close = true // on a reused connection, package http would retry some requests without telling us

		resp, err := httpClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil {
			return err
		}

		if resp.StatusCode >= 500 || resp.StatusCode == http.StatusLocked {
			return fmt.Errorf("status %d: %s", resp.StatusCode, text)
		}
		r = response{status: resp.StatusCode, body: string(text), revision: resp.Header.Get("Fence-Revision"), retried: attempts > 1}
		return nil
	})
	return r, err
}
