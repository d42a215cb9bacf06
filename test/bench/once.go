package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

// jobTime is how long the job of the hosts takes. They all arrive while it runs, so each opens a session and waits.
const jobTime = 2 * time.Second

func (b *bench) onceTable() table {
	return table{
		title: fmt.Sprintf("Hosts that connect at the same moment, run a job of %v once, and close their sessions", jobTime),
		columns: []any{"workload", "service", "seconds until the last has closed", "processor time per host", "in the servers",
			"in the clients", "sessions opened, per round", "runs of the job", "failed hosts"},
		rows: []row{{name: "once on 1,000 hosts", measure: b.onceOnHosts}},
	}
}

// burst is the sum of the rounds in which hosts start together.
type burst struct {
	usage
	seconds        []float64 // of each round
	sessions       float64
	runs, failures atomic.Int64
}

func (b *bench) onceOnHosts(ctx context.Context, name string) {
	hosts := b.scale(1000)
	subjects := b.selected(b.fencelock(), mutexService(false), mutexService(true))
	results, failed := make([]burst, len(subjects)), make([]bool, len(subjects))
	for _, i := range interleave(b.rounds, len(subjects)) {
		if !failed[i] {
			failed[i] = !b.attempt(ctx, name, subjects[i], func() { b.startHosts(ctx, subjects[i], hosts, &results[i]) })
		}
	}
	for i, s := range subjects {
		if r, n := &results[i], int64(hosts*b.rounds); !failed[i] {
			printRow(name, s.name, spread(r.seconds), microseconds(r.servers+r.clients, n), microseconds(r.servers, n),
				microseconds(r.clients, n), thousands(int(r.sessions)/b.rounds), fmt.Sprintf("%d in %d rounds", r.runs.Load(), b.rounds),
				r.failures.Load())
		}
	}
}

// startHosts runs one round, and adds it to sum. Each host is a new client.
func (b *bench) startHosts(ctx context.Context, s service, hosts int, sum *burst) {
	const granted = "etcd_debugging_lease_granted_total"
	servers := b.servers(ctx, s)
	defer servers.settle(ctx)
	to := s.target(ctx, servers, b.ttl)
	b.turns++
	name := fmt.Sprint("job/", b.turns)
	job := func() {
		sum.runs.Add(1)
		sleep(ctx, jobTime)
	}

	bounded, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	grantedBefore, before := servers.metric(ctx, granted), servers.usage()
	check(each(hosts, func(i int) {
		c := s.dial(bounded, to(i))
		defer c.close()
		if err := c.once(bounded, name, job); err != nil {
			sum.failures.Add(1)
		}
	}))
	used := servers.usage().minus(before)
	sum.usage, sum.seconds = sum.plus(used), append(sum.seconds, used.elapsed.Seconds())
	sum.sessions += (servers.metric(ctx, granted) - grantedBefore) / float64(len(servers.metrics)) // each member counts all
}
