package gateway_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestHistory(t *testing.T) {
	t.Parallel()
	a := startAPIInMember(t, startMember(t))
	_, token, _ := strings.Cut(a.take("billing", "ttl=60&owner=worker"), "#")
	a.want(200, "POST /v1/break/billing?reason=hangs&token="+token, "")

	var page struct {
		Holders, Events []history.Event
		Gaps            []history.Event
		Next            string
	}
	read := func(query string) {
		t.Helper()
		require.Eventually(t, time.Minute, 50*time.Millisecond, "a history without gaps", func() bool {
			page.Holders, page.Events, page.Next = nil, nil, ""
			require.NoError(t, json.Unmarshal([]byte(a.want(200, "GET /v1/history?"+query, "").body), &page))
			return len(page.Gaps) == 0
		})
	}

	read("name=billing&limit=1&since=2020-01-01T00:00:00Z")
	if len(page.Events) != 1 || page.Events[0].Kind != history.Broken || page.Events[0].Reason != "hangs" ||
		len(page.Holders) != 1 || page.Holders[0].Owner != "worker" {
		t.Fatalf("got %+v, want the break, and the worker as the holder before it", page)
	}

	read("name=billing&limit=1&before=" + page.Next)
	if len(page.Events) != 1 || page.Events[0].Kind != history.Acquired || page.Events[0].Token.String() != token || page.Next != "" {
		t.Errorf("got %+v, want the grant of %s on the last page", page, token)
	}

	a.take("other", "ttl=60")
	read("kind=expired,broken&limit=1")
	if len(page.Events) != 1 || page.Events[0].Kind != history.Broken || len(page.Holders) != 0 || page.Next != "" {
		t.Errorf("got %+v, want only the break", page)
	}

	a.want(400, "GET /v1/history?kind=break", "")
	a.want(400, "GET /v1/history?before=x", "")
	a.want(400, "GET /v1/history?name=a&prefix=b", "")
	a.want(400, "GET /v1/history?name=a//b", "")
}

func TestHistoryTurnedOff(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) { cfg.History.Age = -1 }})
	a := startGateway(t, c.Endpoints()...)
	a.want(501, "GET /v1/history", "")
	a.want(501, "GET /v1/events", "")
}

func TestHistoryHasLabels(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	a.take("acct", "ttl=60&labels=ticket=INC-42")
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the label is in the history", func() bool {
		return strings.Contains(a.want(200, "GET /v1/history?name=acct", "").body, `"labels":{"ticket":"INC-42"}`)
	})
}
