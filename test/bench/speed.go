package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// workload is something that callers of a lock service do repeatedly.
type workload struct {
	name       string
	workers    int  // number of concurrent goroutines
	clients    int  // how many clients they share
	locks      int  // how many locks they share
	update     bool // a record is read and written
	optimistic bool // fencelock does that with Update, which only locks if it has to
	releasing  bool // fencelock releases its locks with UnlockAsync
	charted    bool // it is one of the few in the chart
}

// workloads are in the order of the report.
func workloads() []workload {
	return []workload{
		{name: "lock and unlock, one caller", workers: 1, clients: 1, locks: 1, charted: true},
		{name: "lock and UnlockAsync, one caller", workers: 1, clients: 1, locks: 1, releasing: true},
		{name: "64 locks, one client", workers: 64, clients: 1, locks: 64, charted: true},
		{name: "1,024 locks, one client", workers: 1024, clients: 1, locks: 1024},
		{name: "64 locks, 64 clients", workers: 64, clients: 64, locks: 64, charted: true},
		{name: "one lock among 2, with UnlockAsync", workers: 2, clients: 2, locks: 1, releasing: true},
		{name: "one lock among 8, with UnlockAsync", workers: 8, clients: 8, locks: 1, releasing: true},
		{name: "one lock among 32, with UnlockAsync", workers: 32, clients: 32, locks: 1, releasing: true},
		{name: "one lock among 8, with Unlock", workers: 8, clients: 8, locks: 1, charted: true},
		{name: "lock, read, write, unlock", workers: 1, clients: 1, locks: 1, update: true, charted: true},
		{name: "the same with Update", workers: 1, clients: 1, locks: 1, update: true, optimistic: true, charted: true},
		{name: "Update of 64 records", workers: 64, clients: 1, locks: 64, update: true, optimistic: true},
		{name: "Update of one record by 8 clients", workers: 8, clients: 8, locks: 1, update: true, optimistic: true},
	}
}

// benchSpeed starts the servers, measures all services and prints the report. etcd's Mutex
// uses fencelock's members. All servers sync their logs to disk.
func benchSpeed(ctx context.Context, args []string) {
	opts := newOptions("speed").timed(8, 300*time.Millisecond)
	rows := names(workloads(), func(w workload) string { return w.name })
	opts.parse(args, slices.Concat(rows, names(conditions(), func(c condition) string { return c.name })))
	var members, zookeeper, redis deployment
	defer func() { members.stop(); zookeeper.stop(); redis.stop() }()
	startFencelock(ctx, &members)
	if slices.ContainsFunc(rows, opts.run.MatchString) {
		startRedis(ctx, &redis)
		startZooKeeper(ctx, &zookeeper)
	}
	all := []service{
		{name: "fencelock", endpoints: members.endpoints},
		{"etcd Mutex", connectEtcd(false), members.endpoints},
		{"ZooKeeper", connectZooKeeper, zookeeper.endpoints},
		{"Redis", connectRedis, redis.endpoints},
	}
	first := true
	for _, w := range workloads() {
		if !opts.run.MatchString(w.name) {
			continue
		}
		if first {
			first = false
			fmt.Printf("| workload | fencelock | against %s | against %s | against %s |\n|%s\n", all[1].name, all[2].name, all[3].name, strings.Repeat("---|", 5))
		}
		all[0].dial = connectFencelock(w, "")
		rates := w.measure(ctx, all, opts)
		fmt.Printf("| %s | %.0f/s | %s | %s | %s |\n", w.name, median(rates[0]), ratios(rates[0], rates[1]), ratios(rates[0], rates[2]), ratios(rates[0], rates[3]))
	}
	for _, condition := range conditions() {
		if opts.run.MatchString(condition.name) {
			condition.measure(ctx, &members, opts)
		}
	}
}

// measure lets the services do the same work in turns. It returns a list of rates for
// each service, with one rate per round.
func (w workload) measure(ctx context.Context, all []service, opts *options) [][]float64 {
	pools, rates := make([]workerPool, len(all)), make([][]float64, len(all))
	for i, s := range all {
		var err error
		pools[i], err = w.connect(ctx, s)
		defer pools[i].close()
		check(err, w.name, s.name)
	}
	length := opts.turn * time.Duration(1+w.workers/256) // long enough for several steps of each worker
	for round, i := range interleave(1+opts.rounds, len(all)) {
		rate, _, err := pools[i].turn(ctx, length)
		check(err, w.name, all[i].name)
		if round > 0 { // the first one warms up
			rates[i] = append(rates[i], rate)
		}
	}
	return rates
}

// interleave yields the round and the subject of each turn. The subjects take turns to begin.
func interleave(rounds, subjects int) iter.Seq2[int, int] {
	return func(yield func(round, subject int) bool) {
		for round := range rounds {
			for i := range subjects {
				if !yield(round, (round+i)%subjects) {
					return
				}
			}
		}
	}
}

// workerPool runs one workload on one service.
type workerPool struct {
	conns   []conn
	step    func(ctx context.Context, worker int) error
	workers int
}

// connect connects the clients for a workload. Each worker does its step once.
func (w workload) connect(ctx context.Context, s service) (workerPool, error) {
	pool := workerPool{workers: w.workers}
	for range w.clients {
		c, err := s.dial(ctx, s.endpoints, defaultTTL)
		if err != nil {
			return pool, err
		}
		pool.conns = append(pool.conns, c)
	}
	pool.step = func(ctx context.Context, worker int) error {
		return pool.conns[worker%w.clients].use(ctx, fmt.Sprintf("bench/%s/%d", w.name, worker%w.locks), w.update)
	}
	return pool, pool.each(func(worker int) error { return pool.step(ctx, worker) })
}

func (c workerPool) each(do func(worker int) error) error {
	errs := make([]error, c.workers)
	var working sync.WaitGroup
	for i := range c.workers {
		working.Go(func() { errs[i] = do(i) })
	}
	working.Wait()
	return errors.Join(errs...)
}

func (c workerPool) close() {
	for _, client := range c.conns {
		client.close()
	}
}

// turn warms up the workers for length/5, then measures for length. It returns the rate of
// the steps that end in this time, and the duration of the longest one.
func (c workerPool) turn(ctx context.Context, length time.Duration) (perSecond float64, longest time.Duration, err error) {
	var steps atomic.Int64
	var over atomic.Bool
	took := make([]time.Duration, c.workers)
	finished := make(chan error, 1)
	go func() {
		finished <- c.each(func(worker int) error {
			for !over.Load() {
				begin := time.Now()
				if err := c.step(ctx, worker); err != nil {
					return err
				}
				took[worker] = max(took[worker], time.Since(begin))
				steps.Add(1)
			}
			return nil
		})
	}()
	time.Sleep(length / 5)
	before, begin := steps.Load(), time.Now()
	time.Sleep(length)
	perSecond = float64(steps.Load()-before) / time.Since(begin).Seconds()
	over.Store(true)
	err = <-finished
	return perSecond, slices.Max(took), err
}

func median(list []float64) float64 {
	sorted := slices.Sorted(slices.Values(list))
	n := len(sorted)
	return (sorted[(n-1)/2] + sorted[n/2]) / 2
}

// ratios divides the rates round by round. It returns the median, minimum and maximum.
func ratios(ours, others []float64) string {
	list := make([]float64, len(ours))
	for i := range ours {
		list[i] = ours[i] / others[i]
	}
	return fmt.Sprintf("%s (%s to %s)", short(median(list)), short(slices.Min(list)), short(slices.Max(list)))
}

// short formats a ratio with two or three digits.
func short(x float64) string {
	if x < 10 {
		return fmt.Sprintf("%.2f", x)
	}
	return fmt.Sprintf("%.0f", x)
}
