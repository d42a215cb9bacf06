package console

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

func putOverdueJob(t *testing.T, etcd *clientv3.Client, name string) {
	t.Helper()
	run := keys.Run{Token: 1, Outcome: keys.Failed, OverdueAt: time.Now().Add(-time.Hour)}
	_, err := etcd.Put(t.Context(), "fencelock/kv/"+name+"/@/@run", string(run.Encode()))
	require.NoError(t, err)
}

// A search that has run out of time continues where it stopped, and keeps the jobs that it has found.
func TestSearchForJobsContinues(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	for i := range 9 {
		putOverdueJob(t, etcd, fmt.Sprintf("%c/%d", 'a'+i/3, i))
	}
	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})

	expired, cancel := context.WithCancel(t.Context())
	cancel()
	prefixes := []string{"a/", "c/"}
	previous := jobList{jobs: []listedJob{{name: "a/0"}}, cursor: c.space.Record("a/2", keys.RunKey)}
	stopped := require.Must(c.readJobs(expired, prefixes, previous))(t)
	if stopped.searched || stopped.complete {
		t.Fatalf("got %+v, want an unfinished search", stopped)
	}

	var list jobList
	require.Eventually(t, time.Minute, time.Millisecond, "the list is complete", func() bool {
		list = require.Must(c.readJobs(t.Context(), prefixes, stopped))(t)
		return list.complete
	})
	if got := len(list.in(jobOverdue)); got != 5 {
		t.Errorf("got %d overdue jobs, want 5, without a/1", got)
	}
}

// Ann and Eve may list the same locks, so they share a cache. Only Ann may read the records under their second prefix.
func TestJobsNeedTheViewersOwnRights(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	ctx := t.Context()
	putOverdueJob(t, etcd, "team/invoices")
	putOverdueJob(t, etcd, "other/payroll")

	space, _ := keys.NewSpace("")
	operator := admin.New(admin.Config{Etcd: etcd, Timeout: time.Minute})
	require.NoError(t, operator.AddUser(ctx, "root", "secret"))
	for _, user := range []string{"ann", "eve"} {
		require.NoError(t, operator.AddUser(ctx, user, "secret"))
		for _, prefix := range []string{"public/", "team/"} {
			require.NoError(t, operator.Grant(ctx, user, space, prefix, admin.ReadOnly, nil))
		}
	}
	for _, r := range space.RecordRanges("team/") {
		_, err := etcd.RoleRevokePermission(ctx, admin.OwnRole("eve"), r.From, r.To)
		require.NoError(t, err)
	}
	require.NoError(t, operator.EnableAuth(ctx))

	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	for _, test := range []struct {
		user, path   string
		status       int
		want, secret string
	}{
		{"root", "/jobs", http.StatusOK, "other/payroll and 1 other job", "your roles"},
		{"ann", "/jobs", http.StatusOK, "team/invoices", "payroll"},
		{"ann", "", http.StatusOK, "team/invoices", "payroll"},
		{"eve", "", http.StatusOK, "None of the locks", "invoices"},
		{"eve", "", http.StatusOK, "Jobs have not been checked", "invoices"},
		{"eve", "/jobs", http.StatusForbidden, "Your roles", "invoices"},
	} {
		login, err := etcd.Authenticate(ctx, test.user, "secret")
		require.NoError(t, err)
		asUser := outgoing.WithCaller(ctx, outgoing.Caller{Token: login.Token})
		r := httptest.NewRequestWithContext(asUser, "GET", Path+test.path, nil)
		r.SetBasicAuth(test.user, "secret")

		require.Eventually(t, time.Minute, 50*time.Millisecond, test.user+" sees "+test.want, func() bool {
			w := httptest.NewRecorder()
			c.ServeHTTP(w, r)
			if strings.Contains(w.Body.String(), test.secret) {
				t.Fatalf("%s sees %q at %s: %s", test.user, test.secret, r.URL, w.Body)
			}
			return w.Code == test.status && strings.Contains(w.Body.String(), test.want)
		})
	}
}
