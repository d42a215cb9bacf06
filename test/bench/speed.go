package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// workload is something that callers of a lock service do repeatedly.
type workload struct {
	name      string
	workers   int // number of concurrent goroutines
	clients   int // how many clients they share
	locks     int // how many locks they share
	update    bool
	releasing bool // fencelock releases its locks with Release
}

// workloads are in the order of the report.
func workloads() []workload {
	return []workload{
		{name: "lock and unlock, one caller", workers: 1, clients: 1, locks: 1},
		{name: "the same with Release", workers: 1, clients: 1, locks: 1, releasing: true},
		{name: "64 locks, one client", workers: 64, clients: 1, locks: 64},
		{name: "1,024 locks, one client", workers: 1024, clients: 1, locks: 1024},
		{name: "64 locks, 64 clients", workers: 64, clients: 64, locks: 64},
		{name: "one lock among 2 clients", workers: 2, clients: 2, locks: 1, releasing: true},
		{name: "one lock among 8 clients", workers: 8, clients: 8, locks: 1, releasing: true},
		{name: "one lock among 32 clients", workers: 32, clients: 32, locks: 1, releasing: true},
		{name: "one lock among 8, with Unlock", workers: 8, clients: 8, locks: 1},
		{name: "update of one lock's record", workers: 1, clients: 1, locks: 1, update: true},
		{name: "update of 64 locks' records", workers: 64, clients: 1, locks: 64, update: true},
	}
}

// benchLocks starts the servers, measures all services and prints the report.
func benchLocks(ctx context.Context, opts options) {
	var members, keeper, redis site
	defer func() { members.stop(); keeper.stop(); redis.stop() }()
	startFencelock(ctx, &members)
	if slices.ContainsFunc(workloads(), func(w workload) bool { return opts.run.MatchString(w.name) }) {
		startRedis(ctx, &redis)
		startZooKeeper(ctx, &keeper)
	}
	all := []service{{name: "fencelock", at: members.at}, {"etcd Mutex", mutex(false), members.at}, {"ZooKeeper", zooKeeper, keeper.at}, {"Redis", redsyncOn, redis.at}}
	var measured []result
	for _, w := range workloads() {
		if !opts.run.MatchString(w.name) {
			continue
		}
		if len(measured) == 0 {
			fmt.Printf("| workload | fencelock | against %s | against %s | against %s |\n|%s\n", all[1].name, all[2].name, all[3].name, strings.Repeat("---|", 5))
		}
		all[0].dial = fencelock(w.releasing, "")
		rates := w.measure(ctx, all, opts)
		fmt.Printf("| %s | %.0f/s | %s | %s | %s |\n", w.name, median(rates[0]), ratios(rates[0], rates[1]), ratios(rates[0], rates[2]), ratios(rates[0], rates[3]))
		measured = append(measured, result{w.name, rates})
	}
	if opts.svg != "" {
		check(os.WriteFile(opts.svg, draw(all, measured), 0o644))
	}
	for _, condition := range []struct {
		name    string
		measure func(ctx context.Context, s *site, opts options)
	}{{"stopped member", stoppedMember}, {"idle locks", idleLocks}, {"users", users}} {
		if opts.run.MatchString(condition.name) {
			condition.measure(ctx, &members, opts)
		}
	}
}

// measure lets the services do the same work in turns. It returns a list of rates for
// each service, with one rate per round.
func (w workload) measure(ctx context.Context, all []service, opts options) [][]float64 {
	pools, rates := make([]workerPool, len(all)), make([][]float64, len(all))
	for i, s := range all {
		var err error
		pools[i], err = w.connect(ctx, s)
		defer pools[i].close()
		check(err, w.name, s.name)
	}
	length := opts.turn * time.Duration(1+w.workers/256) // long enough for several steps of each worker
	for round := -1; round < opts.rounds; round++ {      // the first one warms up
		for i := range all {
			i = (i + round + 1) % len(all) // each service begins equally often
			rate, _, err := pools[i].turn(ctx, length)
			check(err, w.name, all[i].name)
			if round >= 0 {
				rates[i] = append(rates[i], rate)
			}
		}
	}
	return rates
}

// workerPool runs one workload on one service.
type workerPool struct {
	callers []caller
	step    func(ctx context.Context, worker int) error
	workers int
}

// connect connects the clients for a workload. Each worker does its step once.
func (w workload) connect(ctx context.Context, s service) (workerPool, error) {
	pool := workerPool{workers: w.workers}
	for range w.clients {
		c, err := s.dial(ctx, s.at, defaultTTL)
		if err != nil {
			return pool, err
		}
		pool.callers = append(pool.callers, c)
	}
	pool.step = func(ctx context.Context, worker int) error {
		return pool.callers[worker%w.clients].use(ctx, fmt.Sprintf("%s/%d", w.name, worker%w.locks), w.update)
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
	for _, caller := range c.callers {
		caller.close()
	}
}

// turn lets the crew settle for a fifth of the given time, and then work for that time. It
// returns the rate of the steps that end in this time, and the duration of the longest one.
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

// stoppedMember stops one member at a time while one client uses 64 locks: first each
// follower, because the client may depend on one of them, and then the leader.
func stoppedMember(ctx context.Context, s *site, _ options) {
	const hang = 5 * time.Second
	fmt.Printf("\n| stopped for %v | client | of its usual rate | longest wait |\n|---|---|---|---|\n", hang)
	for i, role := range []string{"a follower", "the other follower", "the leader"} {
		for _, client := range []service{{"fencelock", fencelock(false, ""), s.at}, {"etcd Mutex", mutex(false), s.at}} {
			pool := must(workload{name: "stopped", workers: 64, clients: 1, locks: 64}.connect(ctx, client))
			usual, _, err := pool.turn(ctx, time.Second)
			check(err, client.name)
			step, member := pool.step, s.leaderLast(ctx)[i]
			pool.step = func(ctx context.Context, worker int) error {
				for step(ctx, worker) != nil && ctx.Err() == nil { // failed steps are repeated
				}
				return ctx.Err()
			}
			time.AfterFunc(hang/5, func() { _ = member.Pause() })
			time.AfterFunc(hang/5+hang, func() { _ = member.Resume() })
			during, longest, err := pool.turn(ctx, hang)
			check(err, client.name)
			pool.close()
			fmt.Printf("| %s | %s | %.0f %% | %.2f s |\n", role, client.name, 100*during/usual, longest.Seconds())
		}
	}
}

// leaderLast returns the two followers and the leader.
func (s *site) leaderLast(ctx context.Context) []host {
	c, members := dialEtcd(s.at, ""), slices.Clone(s.hosts)
	defer c.Close()
	for i, endpoint := range s.at {
		if status := must(c.Status(ctx, endpoint)); status.Leader == status.Header.MemberId {
			members[i], members[2] = members[2], members[i]
		}
	}
	return members
}

// idleLocks measures the cost of 10,000 locks that a client holds without using them.
func idleLocks(ctx context.Context, s *site, _ options) {
	const watched = 30 * time.Second
	used := func() (ours, theirs time.Duration) {
		for _, h := range s.hosts {
			theirs += cpu(h.(*member).Pid())
		}
		return cpu(os.Getpid()), theirs
	}
	fmt.Print("\n| idle locks of one client | client | members together |\n|---|---|---|\n")
	measure := func(user, note string, n int) {
		c := s.hold(ctx, user, n)
		defer c.close()
		time.Sleep(3 * time.Second)
		oursBefore, theirsBefore := used()
		time.Sleep(watched)
		ours, theirs := used()
		fmt.Printf("| %d%s | %.1f %% of a core | %.1f %% |\n", n, note, 100*(ours-oursBefore).Seconds()/watched.Seconds(), 100*(theirs-theirsBefore).Seconds()/watched.Seconds())
	}
	measure("", "", 1)
	measure("", "", 10_000)
	s.withUsers(ctx, func(user string) { measure(user, ", users enabled", 10_000) })
}

// hold takes n locks through one fencelock client.
func (s *site) hold(ctx context.Context, user string, n int) caller {
	c := must(fencelock(false, user)(ctx, s.at, defaultTTL))
	takers := workerPool{workers: 64}
	check(takers.each(func(worker int) error {
		for i := worker; i < n; i += takers.workers {
			if _, err := c.lock(ctx, fmt.Sprint("held/", i)); err != nil {
				return err
			}
		}
		return nil
	}))
	return c
}

// cpu returns the processor time that a process has used, from /proc.
func cpu(pid int) time.Duration {
	text := must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)))
	fields := bytes.Fields(text[bytes.LastIndexByte(text, ')'):]) // the program's name may contain spaces
	user, system := must(strconv.Atoi(string(fields[12]))), must(strconv.Atoi(string(fields[13])))
	return time.Duration(user+system) * 10 * time.Millisecond
}

// users measures lock and unlock for a client that holds 1,000 other locks, alternating
// between members without and with users.
func users(ctx context.Context, s *site, opts options) {
	var with, without []float64
	for range opts.rounds {
		without = append(without, s.besideHeld(ctx, "", opts.turn))
		s.withUsers(ctx, func(user string) { with = append(with, s.besideHeld(ctx, user, opts.turn)) })
	}
	fmt.Printf("\n1,000 locks held, users enabled: %.0f/s; against no users %s\n", median(with), ratios(with, without))
}

// withUsers enables users while f runs. Their passwords are their names.
func (s *site) withUsers(ctx context.Context, f func(user string)) {
	const root, user = "root", "bench"
	c := dialEtcd(s.at, "")
	defer c.Close()
	for _, name := range []string{root, user} {
		if _, err := c.UserAdd(ctx, name, name); err == nil { // otherwise an earlier call has added it
			must(c.RoleAdd(ctx, name))
			must(c.UserGrantRole(ctx, name, name))
		}
	}
	must(c.RoleGrantPermission(ctx, user, "\x00", "\x00", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(c.AuthEnable(ctx))
	f(user)
	admin := dialEtcd(s.at, root)
	defer admin.Close()
	must(admin.AuthDisable(ctx))
}

func (s *site) besideHeld(ctx context.Context, user string, length time.Duration) float64 {
	c := s.hold(ctx, user, 1000)
	defer c.close()
	one := workerPool{workers: 1, step: func(ctx context.Context, _ int) error { return c.use(ctx, "free", false) }}
	rate, _, err := one.turn(ctx, length)
	check(err)
	return rate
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

// result has the rates of all services for a work.
type result struct {
	name  string
	rates [][]float64
}

// draw returns an SVG with each work's bars, in proportion to the longest one.
func draw(services []service, results []result) []byte {
	const barHeight, barsAt, barLength = 13, 210, 400
	colors := []string{"#0b7a75", "#5b8def", "#e09f3e", "#b0b7c3"}
	var bars bytes.Buffer
	for i, s := range services {
		x := barsAt + 110*i
		fmt.Fprintf(&bars, `<rect x="%d" y="6" width="10" height="10" fill="%s"/><text x="%d" y="15">%s</text>`+"\n", x, colors[i], x+14, s.name)
	}
	y := 28
	for _, r := range results {
		fastest := 0.0
		for _, list := range r.rates {
			fastest = max(fastest, median(list))
		}
		fmt.Fprintf(&bars, `<text x="%d" y="%d" text-anchor="end">%s</text>`+"\n", barsAt-8, y+2*barHeight, r.name)
		for i, list := range r.rates {
			rate := median(list)
			width := rate / fastest * barLength
			fmt.Fprintf(&bars, `<rect x="%d" y="%d" width="%.1f" height="%d" fill="%s"/>`, barsAt, y, width, barHeight-2, colors[i])
			fmt.Fprintf(&bars, `<text x="%.1f" y="%d">%.0f/s</text>`+"\n", barsAt+width+4, y+barHeight-3, rate)
			y += barHeight
		}
		y += barHeight
	}
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 680 %d" font-family="sans-serif" font-size="11">
<rect width="100%%" height="100%%" fill="white"/>
%s</svg>
`, y, &bars)
}
