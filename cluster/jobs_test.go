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

// Of more jobs than may have a series, those are exported that have gone without a success for longest.
func TestMetricOfJobs(t *testing.T) {
	t.Parallel()
	c := monitored(t, 1, nil)
	m, etcd := c.Members[0], c.Client(t)
	space, _ := keys.NewSpace("")
	job := func(name string, firstStarted, lastSuccess time.Time) clientv3.Op {
		run := keys.Run{Token: 1, Outcome: keys.Failed, Started: time.Now(), FirstStarted: firstStarted, LastSuccess: lastSuccess}
		return clientv3.OpPut(space.Record(name, keys.RunKey), string(run.Encode()))
	}
	now := time.Now()
	puts := []clientv3.Op{
		job("z/failing", now.AddDate(-1, 0, 0), now.Add(-time.Hour)),
		job("z/never", now.Add(-time.Hour), time.Time{}),
		job("not\xffvalid", now, now),
		clientv3.OpPut(space.Record("garbage", keys.RunKey), "garbage"),
		clientv3.OpPut(space.Record("record", "a/@/"+keys.RunKey), string(keys.Run{Token: 1, Outcome: keys.Failed}.Encode())),
	}
	for i := range 1100 {
		puts = append(puts, job(fmt.Sprint("healthy/", i), now, now))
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
	if _, text := look(t, m, "/metrics"); strings.Count(text, "\nfencelock_job_success_age_seconds{") != 500 {
		t.Errorf("got %d series, want 500", strings.Count(text, "\nfencelock_job_success_age_seconds{"))
	}
}
