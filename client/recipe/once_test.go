package recipe_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	holds "github.com/fencelock/fencelock/client/hold"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/engine/watchdog"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// reportAt returns the n-th tick of an hourly job.
func reportAt(n int) recipe.Job {
	return recipe.Job{Name: "report", Tick: time.Date(2020, 1, 1, n, 0, 0, 0, time.UTC)}
}

func succeed(context.Context, *client.Lock, time.Time) error { return nil }

// wantSkipped checks that a tick does not run, and returns the earlier run that caused it to be skipped.
func wantSkipped(t *testing.T, c *client.Client, job recipe.Job, want recipe.Outcome) recipe.Run {
	t.Helper()
	run, err := recipe.Once(bounded(t), c, job, func(context.Context, *client.Lock, time.Time) error { return errors.New("it has run") })

	var wantErr error
	if want != recipe.Succeeded || !run.Tick.Equal(job.Tick) {
		wantErr = recipe.ErrSkipped
	}
	if !errors.Is(err, wantErr) || !run.Skipped || run.Outcome != want {
		t.Errorf("tick %v: got %+v, %v, want it skipped for a run that has %s", job.Tick, run, err, want)
	}
	return run
}

func lastRun(t *testing.T, c *client.Client) recipe.Run {
	t.Helper()
	return require.Must(recipe.LastRun(bounded(t), c, "report"))(t)
}

func TestOnceRunsEachTickInOneProcess(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	const ticks = 10
	var runs [ticks]atomic.Int64
	var runners [ticks]sync.Map
	var clients []*client.Client
	for i := range 3 {
		clients = append(clients, newClient(t, cluster, fmt.Sprint("replica ", i)))
	}

	for tick := range ticks {
		var calling sync.WaitGroup
		for i, c := range clients {
			calling.Go(func() {
				job := reportAt(tick)
				job.Tick = job.Tick.In(time.FixedZone("", i*3600))
				run, err := recipe.Once(bounded(t), c, job, func(ctx context.Context, l *client.Lock, _ time.Time) error {
					runs[tick].Add(1)
					runners[tick].Store(fmt.Sprint("replica ", i), l.Token())
					return l.KV().Update(ctx, func(_ context.Context, tx kv.Tx) error { return addTo(tx, 1) })
				})
				if token, _ := runners[tick].Load(run.Owner); err != nil || run.Outcome != recipe.Succeeded || token != run.Token {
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
		if run := wantSkipped(t, clients[0], reportAt(tick), recipe.Succeeded); !run.Tick.Equal(reportAt(ticks - 1).Tick) {
			t.Errorf("tick %d was skipped for %v, want the last one", tick, run.Tick)
		}
	}
}

func TestOnceAfterAFailure(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")
	failure := errors.New("no paper")
	fail := func(job recipe.Job) {
		t.Helper()
		run, err := recipe.Once(bounded(t), c, job, func(context.Context, *client.Lock, time.Time) error { return failure })
		last := lastRun(t, c)
		if err != failure || run.Skipped || last != run || last.Outcome != recipe.Failed || last.Error != "no paper" {
			t.Errorf("got %+v, %v and the last run %+v, want a failure", run, err, last)
		}
	}

	fail(reportAt(1))
	fail(reportAt(1))
	wantSkipped(t, c, reportAt(0), recipe.Failed)
	atMostOnce := reportAt(1)
	atMostOnce.AtMostOnce = true
	wantSkipped(t, c, atMostOnce, recipe.Failed)

	atMostOnce.Tick = reportAt(2).Tick
	fail(atMostOnce)
	wantSkipped(t, c, reportAt(2), recipe.Failed)
	fail(reportAt(3)) // this tick may be retried, unlike the one before it
	require.Must(recipe.Once(bounded(t), c, reportAt(3), succeed))(t)
	if run := wantSkipped(t, c, reportAt(3), recipe.Succeeded); run.Error != "" {
		t.Errorf("a success after a failure: got the error %q, want none", run.Error)
	}

	// An attempt that never ran leaves the tick to the next attempt, but not to a third.
	atMostOnce.Tick = reportAt(4).Tick
	_, err := recipe.Once(bounded(t), c, atMostOnce, func(context.Context, *client.Lock, time.Time) error { return job.ErrNeverRan })
	wantError(t, "an attempt that never ran", err, job.ErrNeverRan)
	fail(reportAt(4))
	wantSkipped(t, c, atMostOnce, recipe.Failed)
}

// A runner loses its lock. Its successor runs the tick again, unless AtMostOnce is set. The first runner cannot record a result.
func TestOnceAfterALoss(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	first, next := newClient(t, cluster, "first"), newClient(t, cluster, "next")

	for tick, atMostOnce := range []bool{false, true} {
		job := reportAt(tick)
		job.AtMostOnce = atMostOnce
		var want recipe.Run // the record before the first runner returns
		run, err := recipe.Once(bounded(t), first, job, func(_ context.Context, l *client.Lock, _ time.Time) error {
			if got := lastRun(t, next); got.Outcome != recipe.Running || got.Token != l.Token() {
				t.Errorf("during the run: got %+v", got)
			}

			require.NoError(t, next.Break(bounded(t), client.Claim{Lock: "report", Token: l.Token()}, ""))
			if got := lastRun(t, next); got.Outcome != recipe.Interrupted {
				t.Errorf("after the loss: got %+v", got)
			}
			if atMostOnce {
				wantSkipped(t, next, job, recipe.Interrupted)
			} else if run, err := recipe.Once(bounded(t), next, job, succeed); err != nil || run.Skipped {
				t.Errorf("the successor: got %+v, %v", run, err)
			}
			want = lastRun(t, next)
			return nil
		})

		if !errors.Is(err, client.ErrLost) || run.Outcome != recipe.Interrupted {
			t.Errorf("the first runner: got %+v, %v, want ErrLost", run, err)
		}
		if got := lastRun(t, next); got != want {
			t.Errorf("after the first runner has returned: got the record %+v, want it unchanged: %+v", got, want)
		}
	}
}

// The lock is broken just before the start of the run is recorded. There may be no other caller, so this one has to try again.
func TestOnceAfterALossBeforeTheStart(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	operator, ctx := newClient(t, cluster, "operator"), bounded(t)
	var faults grpcfault.Injector
	broken := make(chan error, 1)
	faults.Set(grpcfault.All, grpcfault.Puts("fencelock/kv/report/@/@run"), grpcfault.Before(func(grpcfault.Request) {
		holders, err := operator.Holders(ctx, "report")
		if err == nil {
			err = operator.Break(ctx, holders[0], "")
		}
		broken <- err
	}))

	run, err := recipe.Once(ctx, newFaultyClient(t, cluster, &faults), reportAt(1), succeed)
	require.NoError(t, locktest.Await(t, broken, "the break"))
	if err != nil || run.Skipped || run.Outcome != recipe.Succeeded {
		t.Errorf("got %+v, %v, want a success under a new lock", run, err)
	}
}

// The cluster is down when the job ends. The outage outlasts both the request timeout and the job's limits.
func TestOnceRecordsItsSuccessAfterAnOutage(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), TTL: time.Minute, RequestTimeout: 200 * time.Millisecond})

	stopped := make(chan struct{})
	limited := reportAt(1)
	limited.MaxSilence, limited.MaxDuration = time.Second, time.Second
	running := locktest.Go(func() (recipe.Run, error) {
		return recipe.Once(bounded(t), c, limited, func(_ context.Context, l *client.Lock, _ time.Time) error {
			defer watchdog.FromContext(l.Context()).Suspend()() // stopping a member takes its time
			cluster.Stop(0)
			close(stopped)
			return nil
		})
	})
	locktest.Await(t, stopped, "the run")

	for began := time.Now(); time.Since(began) <= 2*limited.MaxDuration; {
		wantError(t, "during the outage", errOf(c.Peek(bounded(t), "a", "b")), client.ErrUnavailable)
	}

	cluster.Restart(0)
	if run := locktest.AwaitGrant(t, running); run.Outcome != recipe.Succeeded {
		t.Errorf("got %+v, want a success", run)
	}
}

// A deadline or a shutdown ends the context during the run. Only the function knows whether it has done its work.
func TestOnceBelievesItsFunction(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")

	for _, want := range []struct {
		err     error
		outcome recipe.Outcome
	}{{context.Canceled, recipe.Failed}, {nil, recipe.Succeeded}} {
		ctx, cancel := context.WithCancel(bounded(t))
		run, err := recipe.Once(ctx, c, reportAt(1), func(ctx context.Context, _ *client.Lock, _ time.Time) error {
			cancel()
			<-ctx.Done()
			return want.err
		})
		if !errors.Is(err, want.err) || run.Skipped || run.Outcome != want.outcome {
			t.Errorf("got %+v, %v, want a run that has %s, and %v", run, err, want.outcome, want.err)
		}
	}

	wantSkipped(t, c, reportAt(1), recipe.Succeeded)
}

// A call that times out before its function runs does not use up the tick. The deadlines vary, so that some of them
// pass while the start of the run is being recorded.
func TestOnceThatNeverRanKeepsItsTick(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")
	require.Must(recipe.Once(bounded(t), c, reportAt(0), succeed))(t) // it opens the session
	began := time.Now()
	require.Must(recipe.Once(bounded(t), c, reportAt(1), succeed))(t)
	usual := time.Since(began)

	const steps = 50
	for step := range steps {
		strict := reportAt(2 + step)
		strict.AtMostOnce = true
		runs := 0
		work := func(context.Context, *client.Lock, time.Time) error {
			runs++
			return nil
		}
		_, first := recipe.Once(within(t, usual*time.Duration(step)/steps), c, strict, work)
		if _, err := recipe.Once(bounded(t), c, strict, work); err != nil || runs != 1 {
			t.Fatalf("after a call that returned %v: got %v and %d runs, want one run", first, err, runs)
		}
	}
}

// A run may outlast its period, because the period bounds only the wait. Ticks that wait behind the run expire instead of piling up.
func TestTickExpires(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	first, next := newClient(t, cluster, "first"), newClient(t, cluster, "next")
	require.Must(recipe.Once(bounded(t), first, reportAt(1), succeed))(t) // it opens the session

	frequent := recipe.Job{Name: "report", Every: 2 * time.Second}
	began := time.Now()
	run := require.Must(recipe.Once(bounded(t), first, frequent, func(ctx context.Context, _ *client.Lock, _ time.Time) error {
		_, err := recipe.Once(bounded(t), next, frequent, succeed)
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "has expired after a wait of 2s") {
			t.Errorf("behind a run that hangs: got %v, want the tick to expire", err)
		}
		return ctx.Err()
	}))(t)

	if run.Tick.Unix()%2 != 0 || run.Tick.Sub(began).Abs() > frequent.Every {
		t.Errorf("got the tick %v, want an even second near %v", run.Tick, began)
	}
}

func TestTickExpiresWithoutACluster(t *testing.T) {
	t.Parallel()
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	_, err := recipe.Once(bounded(t), c, recipe.Job{Name: "report", Every: time.Second}, succeed)
	if !errors.Is(err, client.ErrUnavailable) || !strings.Contains(err.Error(), "has expired") {
		t.Errorf("got %v, want the tick to expire", err)
	}
}

func TestOnceCountsInItsZone(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "first")
	daily := recipe.Job{Name: "report", Cron: "0 2 * * *", Zone: time.FixedZone("India", 5*3600+30*60)}

	var told time.Time
	run := require.Must(recipe.Once(bounded(t), c, daily, func(_ context.Context, _ *client.Lock, tick time.Time) error {
		told = tick
		return nil
	}))(t)
	if run.Tick.Format(time.TimeOnly) != "20:30:00" || !told.Equal(run.Tick) || told.Location() != daily.Zone {
		t.Errorf("got the tick %v, and the function got %v, want 02:00 in India, in UTC and in that zone", run.Tick, told)
	}

	daily.Zone = time.Local
	wantError(t, "the host's zone", errOf(recipe.Once(bounded(t), c, daily, succeed)), recipe.ErrInvalidTick)
}

// The time at which a job is overdue counts from its tick, however late the tick ran. Only a success postpones that time.
func TestOnceRecordsWhenTheJobIsOverdue(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "first")
	noPaper := errors.New("no paper")
	first := func(month time.Month) time.Time { return time.Date(2020, month, 1, 0, 0, 0, 0, time.UTC) }
	var slack time.Duration // twice as long as the last success took
	var firstStarted, lastSuccess time.Time

	for _, step := range []struct {
		what, cron string
		tick       time.Time
		result     error
		due        time.Time
	}{
		{"the first run fails", "@monthly", first(time.January), noPaper, first(time.January)},
		{"the next one fails", "@monthly", first(time.February), noPaper, first(time.January)},
		{"it succeeds", "@monthly", first(time.February), nil, first(time.March)},
		{"a failure after a success", "@monthly", first(time.March), noPaper, first(time.March)},
		{"a failure with a new schedule", "@yearly", first(time.April), noPaper, first(time.March)},
		{"a success with it", "@yearly", first(time.April), nil, first(time.January).AddDate(1, 0, 0)},
		{"a failure with a tighter schedule", "@daily", first(time.May), noPaper, first(time.May)},
	} {
		j := recipe.Job{Name: "report", Tick: step.tick, Cron: step.cron}
		_, _ = recipe.Once(bounded(t), c, j, func(context.Context, *client.Lock, time.Time) error { return step.result })

		run := require.Must(keys.ParseRun(require.Must(c.Peek(bounded(t), j.Name, keys.RunKey))(t).Value))(t)
		if step.result == nil {
			slack = 2 * run.Ended.Sub(run.Started)
			lastSuccess = run.Ended
		}
		if firstStarted.IsZero() {
			firstStarted = run.Started
		}

		if !run.FirstStarted.Equal(firstStarted) || !run.LastSuccess.Equal(lastSuccess) {
			t.Errorf("%s: got the first start %v and the last success %v, want %v and %v",
				step.what, run.FirstStarted, run.LastSuccess, firstStarted, lastSuccess)
		}
		late := run.OverdueAt.Sub(step.due) - 2*time.Hour
		if late < 0 || late > slack || (step.result == nil && late != slack) {
			t.Errorf("%s: got overdue at %v, want 2h and up to %v after %v", step.what, run.OverdueAt, slack, step.due)
		}
		if run.Schedule != step.cron {
			t.Errorf("%s: got the schedule %q, want %q", step.what, run.Schedule, step.cron)
		}
	}
}

func TestOnceRefusesBadPeriods(t *testing.T) {
	t.Parallel()
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1"}}) // nothing is sent
	for _, every := range []time.Duration{0, -time.Hour, 3600, 1500 * time.Millisecond, 45 * time.Minute, 48 * time.Hour} {
		_, err := recipe.Once(bounded(t), c, recipe.Job{Name: "report", Every: every}, succeed)
		wantError(t, fmt.Sprint("every ", every), err, recipe.ErrInvalidTick)
	}
}

func TestOnceRecordsAPanic(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")
	for want, end := range map[string]func(){"panic: nil map": func() { panic("nil map") }, "runtime.Goexit": runtime.Goexit} {
		recovered := make(chan any, 1)
		go func() {
			defer func() { recovered <- recover() }()
			_, err := recipe.Once(bounded(t), c, reportAt(1), func(context.Context, *client.Lock, time.Time) error {
				end()
				return nil
			})
			t.Errorf("%s: Once has returned %v", want, err)
		}()

		if p := locktest.Await(t, recovered, "the end of the goroutine"); p != nil && p != "nil map" {
			t.Errorf("recovered %v, want the function's own panic", p)
		}
		if got := lastRun(t, c); got.Outcome != recipe.Failed || !strings.Contains(got.Error, want) {
			t.Errorf("got %+v, want a failure with %q", got, want)
		}
	}
}

// A run hangs and ignores its context. The next caller runs the tick, and the first run's late success is ignored.
func TestOnceGivesUpARunThatHangs(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	first, next := newClient(t, cluster, "first"), newClient(t, cluster, "next")
	silent, long := reportAt(1), reportAt(2)
	silent.MaxSilence, long.MaxDuration = time.Second, time.Second

	for _, limited := range []recipe.Job{silent, long} {
		run, err := recipe.Once(bounded(t), first, limited, func(context.Context, *client.Lock, time.Time) error {
			sameTick := recipe.Job{Name: limited.Name, Tick: limited.Tick, Every: 15 * time.Second}
			run, err := recipe.Once(bounded(t), next, sameTick, succeed)
			if err != nil || run.Skipped {
				t.Errorf("the successor: got %+v, %v, want it to run", run, err)
			}
			return nil
		})

		if !errors.Is(err, client.ErrOverdue) || run.Outcome != recipe.Interrupted {
			t.Errorf("the first runner: got %+v, %v, want ErrOverdue", run, err)
		}
		if n := strings.Count(fmt.Sprint(err), client.ErrLost.Error()); n != 1 {
			t.Errorf("got %q, which names the loss %d times, want once", err, n)
		}
	}

	long.MaxDuration = time.Millisecond
	wantError(t, "a bad limit for a tick that has succeeded", errOf(recipe.Once(bounded(t), first, long, succeed)), fencing.ErrMalformed)
}

func TestRunRecordsTheLimitThatStoppedIt(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")
	silent, long := reportAt(1), reportAt(1)
	silent.MaxSilence, long.MaxDuration = time.Second, time.Second

	for want, limited := range map[string]recipe.Job{"1s without progress": silent, "holding it for 1s": long} {
		_, err := recipe.Once(bounded(t), c, limited, func(ctx context.Context, _ *client.Lock, _ time.Time) error {
			<-ctx.Done()
			return ctx.Err()
		})
		wantError(t, "the runner", err, client.ErrOverdue)
		if got := lastRun(t, c); got.Outcome != recipe.Interrupted || !strings.Contains(got.Error, want) {
			t.Errorf("got %+v, want it to be interrupted after %s", got, want)
		}
	}
}

func TestJobThatClearsItsRecordsRunsOnce(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")
	require.Must(recipe.Once(bounded(t), c, reportAt(1), func(ctx context.Context, l *client.Lock, _ time.Time) error {
		for record, err := range l.KV().Scan(ctx, "", "") {
			t.Errorf("a scan has found %+v, %v", record, err)
		}
		return l.KV().Update(ctx, func(_ context.Context, tx kv.Tx) error {
			records, err := tx.List("")
			for _, record := range records {
				_ = tx.Delete(record.Key)
			}
			return err
		})
	}))(t)
	wantSkipped(t, c, reportAt(1), recipe.Succeeded)
}

func TestOnceInAFullStore(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), TTL: time.Minute})

	full := make(chan struct{})
	running := locktest.Go(func() (recipe.Run, error) {
		return recipe.Once(bounded(t), c, reportAt(0), func(context.Context, *client.Lock, time.Time) error {
			cluster.SetFull(t, true)
			close(full)
			return nil
		})
	})
	locktest.Await(t, full, "the run")

	select {
	case got := <-running:
		t.Fatalf("Once has given up while its lock lasts: %v", got.Err)
	case <-time.After(300 * time.Millisecond): // enough for an attempt
	}

	cluster.SetFull(t, false)
	if run := locktest.AwaitGrant(t, running); run.Outcome != recipe.Succeeded {
		t.Errorf("once there is room: got %+v, want a success", run)
	}

	ctx, cancel := context.WithCancel(bounded(t))
	_, err := recipe.Once(ctx, c, reportAt(1), func(context.Context, *client.Lock, time.Time) error {
		cluster.SetFull(t, true)
		cancel()
		return nil
	})
	text := fmt.Sprint(err)
	if !strings.Contains(text, "has run, but its result may not be recorded") || !strings.Contains(text, "store is full") {
		t.Errorf("got %v, want to hear why its success is not recorded", err)
	}
}

func TestStepsOfARunCanBeRepeated(t *testing.T) {
	t.Parallel()
	c, ctx := newClient(t, startMember(t), "a"), bounded(t)
	id := require.Must(holds.Acquire(ctx, c, holds.Request{Name: "report", TTL: time.Minute, Owner: "script"}))(t)
	records := require.Must(c.KV(id.Sequencer))(t)
	wantError(t, "finish before the start", errOf(job.Finish(ctx, records, nil)), job.ErrNotStarted)

	tick, next := job.Job{Name: "report", Tick: reportAt(1).Tick, AtMostOnce: true}, job.Job{Name: "report", Tick: reportAt(2).Tick}
	started := require.Must(job.Start(ctx, records, tick, "script"))(t)
	again := require.Must(job.Start(ctx, records, tick, "script"))(t)
	if again != started || started.Skipped || started.Owner != "script" {
		t.Errorf("got %+v and %+v, want the script's run twice", started, again)
	}

	finished := require.Must(job.Finish(ctx, records, nil))(t)
	if again := require.Must(job.Finish(ctx, records, errors.New("late")))(t); again != finished || finished.Outcome != keys.Succeeded {
		t.Errorf("got %+v and %+v, want the success twice", finished, again)
	}
	if late := require.Must(job.Start(ctx, records, tick, "script"))(t); !late.Skipped || late.Run != finished.Run {
		t.Errorf("a late start: got %+v, want it skipped", late)
	}

	wantError(t, "another tick", errOf(job.Start(ctx, records, next, "script")), recipe.ErrInvalidTick)
	require.NoError(t, holds.Release(ctx, c, id.Sequencer))
	wantError(t, "a start without the lock", errOf(job.Start(ctx, records, next, "script")), client.ErrNotHeld)

	// The next holder can neither finish a run that was abandoned, nor make it look alive.
	id = require.Must(holds.Acquire(ctx, c, holds.Request{Name: "report", TTL: time.Minute}))(t)
	require.Must(job.Start(ctx, require.Must(c.KV(id.Sequencer))(t), next, "script"))(t)
	require.NoError(t, holds.Release(ctx, c, id.Sequencer))
	id = require.Must(holds.Acquire(ctx, c, holds.Request{Name: "report", TTL: time.Minute}))(t)
	records = require.Must(c.KV(id.Sequencer))(t)
	if got := lastRun(t, c); got.Outcome != recipe.Interrupted {
		t.Errorf("an abandoned run: got %+v, want it interrupted", got)
	}
	wantError(t, "finish another holder's run", errOf(job.Finish(ctx, records, nil)), job.ErrNotStarted)

	// A retry needs a new token, because this one could not record a second result.
	next.Tick = reportAt(3).Tick
	require.Must(job.Start(ctx, records, next, "script"))(t)
	require.Must(job.Finish(ctx, records, errors.New("no paper")))(t)
	if late := require.Must(job.Start(ctx, records, next, "script"))(t); !late.Skipped || late.Outcome != keys.Failed {
		t.Errorf("a start after a failure with the same token: got %+v, want it skipped", late)
	}
}

// A runner records its success, and hangs before it releases the lock. Breaking that lock must not make the tick run again.
func TestBreakKeepsARecordedSuccess(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, ctx := newClient(t, cluster, "a"), bounded(t)
	id := require.Must(holds.Acquire(ctx, c, holds.Request{Name: "report", TTL: time.Minute}))(t)
	records := require.Must(c.KV(id.Sequencer))(t)
	require.Must(job.Start(ctx, records, job.Job{Name: "report", Tick: reportAt(1).Tick}, "script"))(t)
	require.Must(job.Finish(ctx, records, nil))(t)

	require.NoError(t, c.Break(ctx, client.Claim{Lock: "report", Token: id.Sequencer.Token}, "it hangs"))
	wantSkipped(t, c, reportAt(1), recipe.Succeeded)

	// The next runner records its success after the break has read the record, and before the break is applied.
	id = require.Must(holds.Acquire(ctx, c, holds.Request{Name: "report", TTL: time.Minute}))(t)
	records = require.Must(c.KV(id.Sequencer))(t)
	require.Must(job.Start(ctx, records, job.Job{Name: "report", Tick: reportAt(2).Tick}, "script"))(t)
	var faults grpcfault.Injector
	faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Before(func(grpcfault.Request) {
		if _, err := job.Finish(ctx, records, nil); err != nil {
			t.Error(err)
		}
	}))

	require.NoError(t, newFaultyClient(t, cluster, &faults).Break(ctx, client.Claim{Lock: "report", Token: id.Sequencer.Token}, ""))
	wantSkipped(t, c, reportAt(2), recipe.Succeeded)
}

func TestOnceRefusesBadTicks(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, c := cluster.Client(t), newClient(t, cluster, "a")

	before := revision(t, etcd)
	for _, tick := range []time.Time{{}, reportAt(1).Tick.Add(time.Millisecond), time.Now().AddDate(0, 0, 1).Truncate(time.Hour)} {
		_, err := recipe.Once(bounded(t), c, recipe.Job{Name: "report", Tick: tick}, succeed)
		wantError(t, fmt.Sprint("tick ", tick), err, recipe.ErrInvalidTick)
	}
	if got := revision(t, etcd); got != before {
		t.Errorf("it wrote %d times", got-before)
	}

	// A record from a host with a wrong date, or a corrupt record, causes an error instead of a silent skip.
	future := keys.Run{Tick: time.Now().AddDate(10, 0, 0), Token: 1, Outcome: keys.Succeeded}
	for _, record := range []string{string(future.Encode()), "garbage"} {
		require.Must(etcd.Put(bounded(t), "fencelock/kv/report/@/@run", record))(t)
		_, err := recipe.Once(bounded(t), c, reportAt(1), succeed)
		if err == nil || !strings.Contains(err.Error(), "fencelock jobs forget report") {
			t.Errorf("after %s: got %v, want an error with the cure", record, err)
		}
	}
}

func TestOnceWithoutACluster(t *testing.T) {
	t.Parallel()
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	_, err := recipe.Once(within(t, 300*time.Millisecond), c, reportAt(1), succeed)
	wantError(t, "a deadline that is shorter than the request timeout", err, client.ErrUnavailable, context.DeadlineExceeded)
}

// A write of the job may have been applied, and the loss of its lock must not hide that.
func TestOnceKeepsAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")

	_, err := recipe.Once(bounded(t), c, reportAt(1), func(_ context.Context, l *client.Lock, _ time.Time) error {
		require.NoError(t, c.Break(bounded(t), l.Claim(), ""))
		return client.ErrUncertain
	})
	wantError(t, "Once", err, client.ErrUncertain)
	wantError(t, "Once", err, client.ErrLost)
}
