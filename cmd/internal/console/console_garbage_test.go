package console

import (
	"bufio"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// All pages work, and stay small, whatever users have stored.
func TestGarbageInTheStore(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)

	huge := strings.Repeat("x", 400_000)
	for key, value := range map[string]string{
		"semaphore/negative/@limit": "-1",
		"semaphore/negative/@/1":    "{}",
		"semaphore/large/@limit":    "9223372036854775807",
		"semaphore/large/@/1":       "{}",
		"lock/old/@/1":              `{"since":"0001-02-03T04:05:06Z"}`,
		"lock/huge/@/1":             keys.ClaimValue{Claimant: keys.Claimant{Owner: huge, Labels: map[string]string{huge: huge}}}.Encode(),
		"lock/" + huge + "/@/1":     "",
		"kv/huge/@/@run":            huge,
		"kv/job/@/@run":             string(keys.Run{Token: 1, Outcome: keys.Failed, Owner: huge, Error: "\x1b<b>" + huge}.Encode()),
		"kv/zone/@/@run":            `{"token":"1","outcome":"running","zone":"../../../dev/zero","next_tick":"9999-01-01T00:00:00Z"}`,
		"kv/" + huge + "/@/@run":    "",
		"kv/keys/@/":                huge,
		"kv/keys/@/" + huge:         huge,
		"fence/job":                 huge,
		"fence/huge":                huge,
		"fence/huge/@/refused":      huge,
	} {
		_, err := etcd.Put(t.Context(), "fencelock/"+key, value)
		require.NoError(t, err)
	}

	for i := range 12 {
		var puts []clientv3.Op
		for j := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("fencelock/lock/long/@/", i, "-", j), ""))
		}
		_, err := etcd.Txn(t.Context()).Then(puts...).Commit()
		require.NoError(t, err)
	}

	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	for path, want := range map[string]string{
		"":                                   "0 of 0 permits",
		"/lock?kind=semaphore&name=negative": "It has no valid limit",
		"/lock?kind=semaphore&name=large":    "It has no valid limit",
		"/lock?name=old":                     "is held",
		"/lock?name=huge":                    "not a fence value",
		"/lock?name=job":                     `\x1b&lt;b&gt;xxx`,
		"/lock?name=long":                    "Show 1,188 more",
		"/lock?name=keys":                    "400,000 bytes",
		"/jobs":                              `\x1b&lt;b&gt;xxx`,
		"/jobs?q=huge":                       "is not valid",
		"/jobs?q=zone":                       "1 Jan 9999 00:00 UTC",
		"/history":                           "Events",
	} {
		if page := awaitPage(t, s, path, want); len(page) > 100_000 {
			t.Errorf("%s has %d bytes, want at most 100,000", path, len(page))
		}
	}

	_, err := etcd.Delete(t.Context(), "fencelock/lock/long/", clientv3.WithPrefix())
	require.NoError(t, err)
	awaitPage(t, s, "/lock?name=long", "Nobody holds it or is waiting for it")
}

// Browsers treat a carriage return in an event stream as the end of a line, and would drop the rest of the page.
func TestCarriageReturnDoesNotCutTheStream(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	space, err := keys.NewSpace("")
	require.NoError(t, err)
	putClaim(t, cluster.Client(t), space.Queue("a"), "before\r\rafter", 0)
	server := httptest.NewServer(newConsole(t, client.Config{Endpoints: cluster.Endpoints()}))
	defer server.Close()

	for _, path := range []string{"", "/lock?name=a"} {
		req, err := http.NewRequestWithContext(t.Context(), "GET", server.URL+Path+path, nil)
		require.NoError(t, err)
		req.Header.Set("Accept", "text/event-stream")
		resp, err := (&http.Client{Timeout: time.Minute}).Do(req)
		require.NoError(t, err)

		lines := bufio.NewReader(resp.Body)
		for line := ""; !strings.Contains(line, "before"); {
			line, err = lines.ReadString('\n')
			require.NoError(t, err)
			if strings.Contains(line, "\r") {
				t.Errorf("%s: got the line %q, want it without a carriage return", Path+path, line)
			}
		}
		require.NoError(t, resp.Body.Close())
	}
}
