package gateway_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/require"
)

// peekPage returns the records of a page as "lock key=value", and the cursor of the next.
func (a api) peekPage(query string) (records []string, next string) {
	a.t.Helper()
	var page struct {
		Records []struct {
			Lock, Key string
			Value     []byte
		}
		Next string
	}
	require.NoError(a.t, json.Unmarshal([]byte(a.want(200, "GET /v1/peek?"+query, "").body), &page))
	for _, r := range page.Records {
		records = append(records, fmt.Sprintf("%s %s=%.5s", r.Lock, r.Key, r.Value))
	}
	return records, page.Next
}

func TestPeekPassesAHolder(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	a.store("k", "1", "a/b")
	a.take("a/b", "ttl=60")

	a.wantRecord("a/b", "k", "1")
	if got := a.want(404, "GET /v1/peek/a/b?key=missing", "").text("type"); !strings.HasSuffix(got, "#not-found") {
		t.Errorf("got the problem %s, want not-found", got)
	}
}

func TestPeekAllShowsOneRevision(t *testing.T) {
	member := startMember(t)
	a := startAPIInMember(t, member)
	a.store("k", "1", "a", "a/1", "a/1/x", "a/2", "b")
	a.store("k%23", "", "a/1")

	got, first := a.peekPage("prefix=a/&limit=1")
	a.store("k", "2", "a/2", "a/3")
	for next := first; next != ""; {
		var page []string
		page, next = a.peekPage("prefix=a/&limit=1&after=" + next)
		got = append(got, page...)
	}
	if want := []string{"a/1 k=1", "a/1 k#=", "a/1/x k=1", "a/2 k=1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}

	a.want(400, "GET /v1/peek?prefix=b&after="+first, "")

	etcd := member.Client(t)
	require.Must(etcd.Compact(t.Context(), require.Must(etcd.Get(t.Context(), "any"))(t).Header.Revision, clientv3.WithCompactPhysical()))(t)
	a.want(410, "GET /v1/peek?prefix=a/&after="+first, "")
	a.want(400, "GET /v1/peek?prefix=a/&after=nonsense", "")
	a.want(400, "GET /v1/peek?prefix=a%23", "")
}

func TestPeekAllLimitsThePage(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	a.store("k", strings.Repeat("v", 1<<20), "1", "2", "3", "4", "5")

	first, next := a.peekPage("")
	if rest, end := a.peekPage("after=" + next); len(first) != 4 || len(rest) != 1 || end != "" {
		t.Errorf("got %q and %q, want 4 records and then 1", first, rest)
	}
}
