package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
)

// fleetOptions are the flags of the command fleet.
type fleetOptions struct {
	*options
	divide  int
	clients int
	ttl     time.Duration
}

// scale returns how many sessions stand in for n, given -divide.
func (o fleetOptions) scale(n int) int { return max(2, n/o.divide) }

// fleetRow is a measurement that prints its own table.
type fleetRow struct {
	name    string
	measure func(ctx context.Context, opts fleetOptions)
}

// benchFleet measures many sessions with one lock each.
func benchFleet(ctx context.Context, args []string) {
	opts := fleetOptions{options: newOptions("fleet").timed(3, 2*time.Second).drawing("the rate against the number of sessions")}
	opts.IntVar(&opts.divide, "divide", 1, "divide the numbers of sessions by this `number`")
	opts.IntVar(&opts.clients, "clients", fleetClients, "for the rates: spread more than 64 sessions over this `number` of clients")
	opts.DurationVar(&opts.ttl, "ttl", client.DefaultTTL, "the TTL of all sessions, in whole seconds")
	profile := opts.String("cpuprofile", "", "write a CPU profile of the clients to this `file`")
	sizes := []int{smallFleet, 256, 1024, largestMutexFleet, 16_000}
	rows := []fleetRow{
		{"idle holders", idleHolders},
		{"death of many holders", massDeath},
		{"slow members", slowMembers},
		{"queue for a lock", queueRow("a lock", 0)},
		{"queue for a semaphore", queueRow("a semaphore with a limit of 4", 4)},
		{"HTTP with sessions", overHTTP},
		{"cost of the history", historyCost},
		{"cost of TLS and users", securityCost},
		{"many clients without users", manyClients(fencelockFleet(0))},
		{"many clients with passwords", manyClients(securedFleet(false))},
		{"many clients with certificates", manyClients(securedFleet(true))},
	}
	opts.parse(args, slices.Concat(names(sizes, rateName), names(rows, func(r fleetRow) string { return r.name })))
	if opts.divide < 1 || opts.clients < 1 || opts.ttl < 2*time.Second {
		check(errors.New("-divide and -clients must be at least 1, and -ttl at least 2s"))
	}
	if *profile != "" {
		file := must(os.Create(*profile))
		defer file.Close()
		check(pprof.StartCPUProfile(file))
		defer pprof.StopCPUProfile()
	}

	sizes = slices.DeleteFunc(sizes, func(n int) bool { return !opts.run.MatchString(rateName(n)) })
	if len(sizes) > 0 {
		rateTable(ctx, opts, sizes)
	}
	for _, row := range rows {
		if opts.run.MatchString(row.name) {
			row.measure(ctx, opts)
		}
	}
}

const (
	smallFleet        = 64   // each session has its own client, and ZooKeeper is measured too
	largestMutexFleet = 4096 // beyond this, fencelock is measured alone, beside idle holders
	fleetClients      = 16   // the number of clients that a larger fleet's sessions share
)

func rateName(sessions int) string { return "rate with " + thousands(sessions) + " sessions" }

// rateTable measures lock and unlock, with one lock for each session.
func rateTable(ctx context.Context, opts fleetOptions, sizes []int) {
	printHeader("lock and unlock", "service", "rate", "fencelock against it", "sessions lost", "held locks lost", "failed calls",
		"clients, per pair", "members, per pair")
	curves := []curve{{name: "fencelock", class: "fencelock"}, {name: "etcd Mutex", class: "etcd"}}
	for _, size := range sizes {
		ours := load{service: fencelockFleet(0), sessions: opts.scale(size), clients: opts.clients}
		if size == smallFleet {
			ours.clients = ours.sessions
		}
		loads := []load{ours}
		if size <= largestMutexFleet {
			loads = append(loads, ours.on(mutexFleet()), ours.on(bareFleet()))
		} else {
			loads[0].holders = opts.scale(size / 100)
		}
		if size == smallFleet {
			loads = append(loads, ours.on(zooKeeperFleet()))
		}

		samples := measureLoads(ctx, opts, loads)
		for i, l := range loads {
			s, against, held := samples[i], "", ""
			if i > 0 {
				against = ratios(samples[0].rates(), s.rates())
			}
			if l.holders > 0 {
				held = fmt.Sprintf("%d of %d", s.total().locksLost, l.holders*opts.rounds)
			}
			printRow(thousands(l.sessions)+" sessions", l.service.name, s.rate(), against, s.total().sessionsLost, held, s.total().failures,
				s.total().perPair(s.total().clientCPU), s.total().perPair(s.total().memberCPU))
			if i < len(curves) {
				curves[i].points = append(curves[i].points, point{float64(l.sessions), median(s.rates())})
			}
		}
	}
	if opts.svg != "" {
		check(os.WriteFile(opts.svg, drawCurves(curves), 0o644))
	}
}

// slowMembers takes most of the processor from the members, under busy clients with one session each, for two TTLs.
func slowMembers(ctx context.Context, opts fleetOptions) {
	n := opts.scale(1024)
	ours := load{service: fencelockFleet(0), sessions: n, clients: n, slowed: true}
	loads := []load{ours, ours.on(mutexFleet())}
	samples := measureLoads(ctx, opts, loads)
	printHeader("members at an eighth of their speed", "service", "rate", "sessions lost", "failed calls")
	for i, l := range loads {
		printRow(thousands(n)+" clients", l.service.name, samples[i].rate(), samples[i].total().sessionsLost, samples[i].total().failures)
	}
}

// queueRow measures hand-overs in a short and in a long queue: for a lock, or for a
// semaphore if limit is above zero.
func queueRow(title string, limit int) func(context.Context, fleetOptions) {
	return func(ctx context.Context, opts fleetOptions) {
		few := load{service: fencelockFleet(limit), sessions: 8, clients: fleetClients, oneLock: true}
		many := few
		many.sessions = max(few.sessions, opts.scale(1024))
		samples := measureLoads(ctx, opts, []load{few, many})
		printHeader("hand-overs of", "among 8", "among "+thousands(many.sessions), "ratio", "sessions lost")
		printRow(title, samples[0].rate(), samples[1].rate(), ratios(samples[1].rates(), samples[0].rates()),
			slices.Concat(samples...).total().sessionsLost)
	}
}

// historyCost measures lock and unlock on members that keep a history, and on members that do not.
func historyCost(ctx context.Context, opts fleetOptions) {
	with := load{service: fencelockFleet(0), sessions: opts.scale(1024), clients: opts.clients}
	without := with
	without.service.start = func(ctx context.Context, s *deployment) { startFencelockWith(ctx, s, "--history-age", "off") }
	samples := measureLoads(ctx, opts, []load{with, without})
	on, off := samples[0].total(), samples[1].total()
	printHeader("lock and unlock", "with history", "without", "ratio", "members, per pair", "without")
	printRow(thousands(with.sessions)+" sessions", samples[0].rate(), samples[1].rate(), ratios(samples[0].rates(), samples[1].rates()),
		on.perPair(on.memberCPU), off.perPair(off.memberCPU))
}

func printHeader(titles ...any) {
	fmt.Println()
	printRow(titles...)
	fmt.Println("|" + strings.Repeat("---|", len(titles)))
}

func printRow(cells ...any) {
	for _, cell := range cells {
		fmt.Printf("| %v ", cell)
	}
	fmt.Println("|")
}

// thousands formats n with commas.
func thousands(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", thousands(n/1000), n%1000)
}
