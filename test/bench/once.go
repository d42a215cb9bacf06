package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

// jobTime is how long the job takes. Hosts that arrive while it runs open a session and wait.
const jobTime = 2 * time.Second

func (b *bench) onceTable() table {
	return table{
		title: fmt.Sprintf("Hosts that connect at the same moment, run a job of %v once, and close their sessions", jobTime),
		note:  securedNote,
		columns: []any{"workload", "service", "until the last has closed", "processor time per host", "in the servers", "in the clients",
			"sessions opened", "runs of the job", "failed hosts"},
		rows: []row{{name: "once on 1,000 hosts", measure: b.onceOnHosts}},
	}
}

func (b *bench) onceOnHosts(ctx context.Context, name string) {
	for _, s := range b.selected(secured(certificates, b.fencelock(), mutexService(false), mutexService(true))...) {
		b.attempt(ctx, name, s, func() { b.startHosts(ctx, name, s) })
		b.stopServers()
	}
}

// startHosts starts all hosts together, and waits for them. Each is a new client.
func (b *bench) startHosts(ctx context.Context, name string, s service) {
	const granted = "etcd_debugging_lease_granted_total"
	servers := b.servers(ctx, s)
	to := s.target(ctx, servers, b.ttl)
	hosts := b.scale(1000)

	var runs, failures atomic.Int64
	job := func() {
		runs.Add(1)
		sleep(ctx, jobTime)
	}

	bounded, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	sessionsBefore, before := metric(ctx, servers.metrics[0], granted), servers.usage()
	check(each(hosts, func(i int) {
		c := s.dial(bounded, to(i))
		defer c.close()
		if err := c.once(bounded, "busy/job", job); err != nil {
			failures.Add(1)
		}
	}))
	used := servers.usage().minus(before)

	sessions := int(metric(ctx, servers.metrics[0], granted) - sessionsBefore) // each member counts all leases of the cluster
	perHost := func(cpu time.Duration) string { return fmt.Sprintf("%.1f ms", 1000*cpu.Seconds()/float64(hosts)) }
	printRow(name, s.name, seconds(used.elapsed), perHost(used.servers+used.clients), perHost(used.servers), perHost(used.clients),
		thousands(sessions), runs.Load(), failures.Load())
}
