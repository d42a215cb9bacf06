package traffic

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// This file has the two workloads for which a process has many tasks. Together, the tasks of the crowd want about twice
// as many permits as there are, so that each process has a line of waiters. The readers are mostly among themselves.
const (
	crowdTasks  = 10
	readerTasks = 4

	crowdPause = 500 * time.Millisecond // the longest pause between the acquisitions of such a task
	crowdStay  = 2 * time.Second        // the longest time for which a permit is kept

	crowdTries    = 10 // the percentage of acquisitions that do not wait
	crowdGivesUp  = 10 // the percentage that wait only for a moment
	crowdOverHTTP = 15 // the percentage that use the HTTP API, outside the simulator
	writers       = 4  // the percentage of the readers' acquisitions that are exclusive
)

// crowded reports whether the task's workload is one of the two.
func (t *task) crowded() bool {
	workload := history.Workload(t.lock)
	return workload == history.Crowd || workload == history.Readers
}

// companions returns the further tasks that work on the lock of t.
func (t *task) companions() (others []*task) {
	tasks := map[string]int{history.Crowd: crowdTasks, history.Readers: readerTasks}[history.Workload(t.lock)]
	for i := 1; i < tasks; i++ {
		other := *t
		other.rand = rand.New(rand.NewPCG(t.rand.Uint64(), uint64(i)))
		others = append(others, &other)
	}
	return others
}

// chooseInCrowd picks a kind of acquisition for a task of the two workloads.
func (t *task) chooseInCrowd() acquisition {
	opts := client.Options{Try: t.percent(crowdTries)}
	wait := longWait
	if t.percent(crowdGivesUp) {
		wait = t.upTo(shortWait)
	}

	var w acquisition
	switch {
	case history.Workload(t.lock) == history.Crowd:
		w = t.permit(wait, opts)
	case t.percent(writers):
		return t.waiting(wait)
	default:
		w = acquisition{names: []string{t.lock}, mode: history.Shared, wait: wait}
		w.take = func(ctx context.Context) (handle, error) { return t.client.AcquireShared(ctx, t.lock, opts) }
	}
	w.try = opts.Try

	overHTTP := crowdOverHTTP
	if t.cfg.Sim != nil {
		overHTTP = t.cfg.Sim.OverHTTP
	}
	if len(t.cfg.APIs) > 0 && t.percent(overHTTP) {
		w.http = true
		w.take = func(ctx context.Context) (handle, error) { return t.takeInSession(ctx, w.mode, w.try) }
	}
	return w
}
