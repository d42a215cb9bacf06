package cluster_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// If there are more jobs than series, the jobs that become overdue first are exported.
func TestMetricOfJobs(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 1, nil)
	m, etcd := c.Members[0], c.Client(t)
	space, _ := keys.NewSpace("")
	job := func(name string, firstStarted, lastSuccess, overdueAt time.Time) clientv3.Op {
		run := keys.Run{Token: 1, Outcome: keys.Failed, Started: time.Now(), FirstStarted: firstStarted, LastSuccess: lastSuccess}
		run.Schedule, run.OverdueAt = "0 0 30 2 * is never parsed", overdueAt
		return clientv3.OpPut(space.Record(name, keys.RunKey), string(run.Encode()))
	}

	now := time.Now()
	puts := []clientv3.Op{
		job("z/failing", now.AddDate(-1, 0, 0), now.Add(-time.Hour), now.Add(-time.Minute)),
		job("z/never", now.Add(-time.Hour), time.Time{}, now.Add(time.Hour)),
		job("not\xffvalid", now, now, now),
		clientv3.OpPut(space.Record("garbage", keys.RunKey), "garbage"),
		clientv3.OpPut(space.Record("record", "a/@/"+keys.RunKey), string(keys.Run{Token: 1, Outcome: keys.Failed}.Encode())),
	}
	for i := range 1100 {
		puts = append(puts, job(fmt.Sprint("healthy/", i), now, now.AddDate(0, 0, -6), now.AddDate(0, 0, 1)))
	}
	for some := range slices.Chunk(puts, 100) {
		_, err := etcd.Txn(t.Context()).Then(some...).Commit()
		require.NoError(t, err)
	}

	awaitMetric(t, m, "fencelock_jobs", 1102)
	for _, name := range []string{"z/failing", "z/never"} {
		if got := metric(t, m, fmt.Sprintf("fencelock_job_success_age_seconds{name=%q}", name)); got < 3600 || got > 7200 {
			t.Errorf("%s: got %v s, want about an hour", name, got)
		}
	}
	for name, overdue := range map[string]bool{"z/failing": true, "z/never": false} {
		if got := metric(t, m, fmt.Sprintf("fencelock_job_overdue_seconds{name=%q}", name)); (got >= 60) != overdue {
			t.Errorf("%s: got overdue by %v s, want overdue: %v", name, got, overdue)
		}
	}

	if got := strings.Count(scrape(t, m), "\nfencelock_job_success_age_seconds{"); got != 500 {
		t.Errorf("got %d series, want 500", got)
	}
}
