package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/remote"
	"github.com/fencelock/fencelock/internal/test/require"
)

// reportAt returns the n-th tick of an hourly job.
func reportAt(n int) client.Job {
	return client.Job{Name: "report", Tick: time.Date(2020, 1, 1, n, 0, 0, 0, time.UTC)}
}

func succeed(context.Context, *client.Lock) error { return nil }

// skips checks that a tick does not run, and returns the reason.
func skips(t *testing.T, c *client.Client, job client.Job, want keys.Outcome) client.Run {
	t.Helper()
	run, err := c.Once(bounded(t), job, func(context.Context, *client.Lock) error { return errors.New("it has run") })
	var wantErr error
	if want != keys.Succeeded || !run.Tick.Equal(job.Tick) {
		wantErr = client.ErrSkipped
	}
	if !errors.Is(err, wantErr) || !run.Skipped || run.Outcome != want {
		t.Errorf("tick %v: got %+v, %v, want it skipped for a run that has %s", job.Tick, run, err, want)
	}
	return run
}

func lastRun(t *testing.T, c *client.Client) *keys.Run {
	t.Helper()
	return must(c.Inspect(bounded(t), "report"))(t).LastRun
}

func TestOnceRunsEachTickInOneProcess(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	const ticks = 10
	var runs [ticks]atomic.Int64
	var runners [ticks]sync.Map
	var clients []*client.Client
	for i := range 3 {
		clients = append(clients, member(t, cluster, fmt.Sprint("replica ", i)))
	}
	for tick := range ticks {
		var calling sync.WaitGroup
		for i, c := range clients {
			calling.Go(func() {
				job := reportAt(tick)
				job.Tick = job.Tick.In(time.FixedZone("", i*3600))
				run, err := c.Once(bounded(t), job, func(ctx context.Context, l *client.Lock) error {
					runs[tick].Add(1)
					runners[tick].Store(fmt.Sprint("replica ", i), l.Token())
					return l.KV().Update(ctx, func(tx *client.Tx) error { return addTo(tx, 1) })
				})
				if token, _ := runners[tick].Load(run.Owner); err != nil || run.Outcome != keys.Succeeded || token != run.Token {
					t.Errorf("tick %d: got %+v, %v, want to learn who has succeeded", tick, run, err)
				}
			})
		}
		calling.Wait()
		if n := runs[tick].Load(); n != 1 {
			t.Errorf("tick %d ran %d times", tick, n)
		}
	}

	cluster.Stop(0)
	cluster.Restart(0)
	for _, tick := range []int{0, ticks - 1} {
		if run := skips(t, clients[0], reportAt(tick), keys.Succeeded); !run.Tick.Equal(reportAt(ticks - 1).Tick) {
			t.Errorf("tick %d was skipped for %v, want the last one", tick, run.Tick)
		}
	}
}

func TestOnceAfterAFailure(t *testing.T) {
	t.Parallel()
	c := member(t, oneMember(t), "a")
	failure := errors.New("no paper")
	fail := func(job client.Job) {
		t.Helper()
		run, err := c.Once(bounded(t), job, func(context.Context, *client.Lock) error { return failure })
		if last := lastRun(t, c); err != failure || run.Skipped || *last != run.Run || last.Outcome != keys.Failed || last.Error != "no paper" {
			t.Errorf("got %+v, %v and the last run %+v, want a failure", run, err, last)
		}
	}
	fail(reportAt(1))
	fail(reportAt(1))
	skips(t, c, reportAt(0), keys.Failed)
	atMostOnce := reportAt(1)
	atMostOnce.AtMostOnce = true
	skips(t, c, atMostOnce, keys.Failed)

	atMostOnce.Tick = reportAt(2).Tick
	fail(atMostOnce)
	skips(t, c, reportAt(2), keys.Failed)
	must(c.Once(bounded(t), reportAt(3), succeed))(t)
	skips(t, c, reportAt(3), keys.Succeeded)
}

// A runner loses its lock. Its successor tries the tick, unless that is forbidden, and the first one cannot record anything.
func TestOnceAfterALoss(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	first, next := member(t, cluster, "first"), member(t, cluster, "next")
	for tick, atMostOnce := range []bool{false, true} {
		job := reportAt(tick)
		job.AtMostOnce = atMostOnce
		var want keys.Run // the record before the first runner returns
		run, err := first.Once(bounded(t), job, func(_ context.Context, l *client.Lock) error {
			if got := lastRun(t, next); got.Outcome != keys.Running || got.Token != l.Token() {
				t.Errorf("during the run: got %+v", got)
			}
			require.NoError(t, next.Break(bounded(t), "report", l.Token(), ""))
			if got := lastRun(t, next); got.Outcome != keys.Interrupted {
				t.Errorf("after the loss: got %+v", got)
			}
			if atMostOnce {
				skips(t, next, job, keys.Interrupted)
			} else if run, err := next.Once(bounded(t), job, succeed); err != nil || run.Skipped {
				t.Errorf("the successor: got %+v, %v", run, err)
			}
			want = *lastRun(t, next)
			return nil
		})
		if !errors.Is(err, client.ErrLost) || run.Outcome != keys.Interrupted {
			t.Errorf("the first runner: got %+v, %v, want ErrLost", run, err)
		}
		if got := *lastRun(t, next); got != want {
			t.Errorf("after the first runner has returned: got the record %+v, want it unchanged: %+v", got, want)
		}
	}
}

// The cluster is away when the job ends, for longer than a request may take.
func TestOnceRecordsItsSuccessAfterAnOutage(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	c := connect(t, client.Config{Endpoints: cluster.Endpoints(), TTL: time.Minute, RequestTimeout: 200 * time.Millisecond})
	stopped := make(chan struct{})
	running := start(func() (client.Run, error) {
		return c.Once(bounded(t), reportAt(1), func(context.Context, *client.Lock) error {
			cluster.Stop(0)
			close(stopped)
			return nil
		})
	})
	receive(t, stopped, "the run")
	mustBe(t, "during the outage", second(c.Peek(bounded(t), "a", "b")), client.ErrUnavailable)
	cluster.Restart(0)
	if run := granted(t, running); run.Outcome != keys.Succeeded {
		t.Errorf("got %+v, want a success", run)
	}
}

func TestCancelledRunHasNotSucceeded(t *testing.T) {
	t.Parallel()
	c := member(t, oneMember(t), "a")
	ctx, cancel := context.WithCancel(bounded(t))
	run, err := c.Once(ctx, reportAt(1), func(context.Context, *client.Lock) error {
		cancel()
		return nil
	})
	if !errors.Is(err, context.Canceled) || run.Outcome != client.Failed {
		t.Errorf("got %+v, %v, want a failure", run, err)
	}
}

func TestJobThatClearsItsRecordsRunsOnce(t *testing.T) {
	t.Parallel()
	c := member(t, oneMember(t), "a")
	must(c.Once(bounded(t), reportAt(1), func(ctx context.Context, l *client.Lock) error {
		for record, err := range l.KV().Scan(ctx, "", "") {
			t.Errorf("a scan has found %+v, %v", record, err)
		}
		return l.KV().Update(ctx, func(tx *client.Tx) error {
			records, err := tx.List("")
			for _, record := range records {
				_ = tx.Delete(record.Key)
			}
			return err
		})
	}))(t)
	skips(t, c, reportAt(1), client.Succeeded)
}

func TestOnceInAFullStore(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	c := connect(t, client.Config{Endpoints: cluster.Endpoints(), TTL: time.Minute})
	_, err := c.Once(bounded(t), reportAt(1), func(context.Context, *client.Lock) error {
		cluster.SetFull(t, true)
		return nil
	})
	if err == nil || !strings.Contains(err.Error(), "has run, but its result may not be recorded") || !strings.Contains(err.Error(), "store is full") {
		t.Errorf("got %v, want to hear why its success is not recorded", err)
	}
}

func TestStepsOfARunCanBeRepeated(t *testing.T) {
	t.Parallel()
	c, ctx := member(t, oneMember(t), "a"), bounded(t)
	id := must(remote.Acquire(ctx, core.Of(c), remote.Request{Name: "report", TTL: time.Minute, Owner: "script"}))(t).ID
	mustBe(t, "finish before the start", second(c.FinishRun(ctx, id.Sequencer, nil)), client.ErrNotStarted)
	job := reportAt(1)
	job.AtMostOnce = true
	started := must(c.StartRun(ctx, id.Sequencer, job))(t)
	if again := must(c.StartRun(ctx, id.Sequencer, job))(t); again != started || started.Skipped || started.Owner != "script" {
		t.Errorf("got %+v and %+v, want the script's run twice", started, again)
	}
	finished := must(c.FinishRun(ctx, id.Sequencer, nil))(t)
	if again := must(c.FinishRun(ctx, id.Sequencer, errors.New("late")))(t); again != finished || finished.Outcome != keys.Succeeded {
		t.Errorf("got %+v and %+v, want the success twice", finished, again)
	}
	if late := must(c.StartRun(ctx, id.Sequencer, job))(t); !late.Skipped || late.Run != finished.Run {
		t.Errorf("a late start: got %+v, want it skipped", late)
	}
	mustBe(t, "another tick", second(c.StartRun(ctx, id.Sequencer, reportAt(2))), client.ErrInvalidTick)
	require.NoError(t, remote.Release(ctx, core.Of(c), id))
	mustBe(t, "a start without the lock", second(c.StartRun(ctx, id.Sequencer, reportAt(2))), client.ErrNotHeld)
}

func TestOnceRefusesBadTicks(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd, c := cluster.Client(t), member(t, cluster, "a")
	before := revision(t, etcd)
	for _, tick := range []time.Time{{}, reportAt(1).Tick.Add(time.Millisecond), time.Now().AddDate(0, 0, 1).Truncate(time.Hour)} {
		mustBe(t, fmt.Sprint("tick ", tick), second(c.Once(bounded(t), client.Job{Name: "report", Tick: tick}, succeed)), client.ErrInvalidTick)
	}
	if got := revision(t, etcd); got != before {
		t.Errorf("it wrote %d times", got-before)
	}

	// Neither a host with a wrong date nor garbage makes the others skip in silence.
	future := keys.Run{Tick: time.Now().AddDate(10, 0, 0), Token: 1, Outcome: keys.Succeeded}
	for _, record := range []string{string(future.Encode()), "garbage"} {
		must(etcd.Put(bounded(t), "fencelock/kv/report/@/@run", record))(t)
		if _, err := c.Once(bounded(t), reportAt(1), succeed); err == nil || !strings.Contains(err.Error(), "kv del report @run") {
			t.Errorf("after %s: got %v, want an error with the cure", record, err)
		}
	}
}
