package main

import (
	"context"
	"fmt"
	"runtime"
	"slices"
)

func (b *bench) restTable() table {
	return table{
		title: "At rest",
		note:  securedNote,
		columns: []any{"workload", "service", "members, of a core", "fencelock against it", "clients, of a core",
			"members' memory per client", "a client's own memory", "its goroutines", "other programs, of the machine"},
		rows: []row{
			{name: "at rest, no client", measure: b.atRest(0)},
			{name: "at rest, 2,000 clients", measure: b.atRest(2000)},
		},
	}
}

// footprint is the memory that is in use after a collection: the live heap and the stacks, in bytes.
type footprint struct{ members, clients, goroutines float64 }

func (s *deployment) footprint(ctx context.Context) footprint {
	s.touchHeaps(ctx)
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)

	return footprint{
		members:    s.metric(ctx, "go_memstats_next_gc_bytes") / 2, // the goal is twice the live heap and the stacks
		clients:    float64(stats.HeapAlloc + stats.StackInuse),
		goroutines: float64(runtime.NumGoroutine()),
	}
}

// atRest measures members whose clients each hold one lock, and do nothing else.
func (b *bench) atRest(clients int) func(context.Context, string) {
	return func(ctx context.Context, name string) {
		defer b.stopServers()
		n := b.scale(clients)
		ours := b.fencelock().with(certificates)
		subjects := slices.Concat(b.selected(ours, mutexService(true).with(certificates)), b.besideOf(ours))

		added := map[string]footprint{}
		results := b.takeTurns(ctx, name, subjects, func(s service, round int) sample {
			servers := b.servers(ctx, s)
			defer servers.settle(ctx)

			if n > 0 {
				empty := servers.footprint(ctx)
				f := openFleet(ctx, s, servers, n, n, b.ttl)
				defer f.close()
				f.hold(ctx, fmt.Sprintf("held/%d/", round))
				sleep(ctx, b.ttl/3) // each client has found the leader, and watches its claim

				if full := servers.footprint(ctx); round == 0 { // later rounds inherit what earlier ones have left
					added[s.name] = footprint{full.members - empty.members, full.clients - empty.clients, full.goroutines - empty.goroutines}
				}
			}

			sleep(ctx, b.ttl/3) // members that were suspended have elected a leader
			before := servers.usage()
			sleep(ctx, b.twoRenewals())
			check(ctx.Err())
			return sample{usage: servers.usage().minus(before)}
		})

		for i, s := range subjects {
			if results[i] == nil {
				continue
			}

			against := ""
			if i > 0 && results[0] != nil && subjects[0].name == ours.name {
				against = ratios(results[0].serverShares(), results[i].serverShares())
			}
			perClient := func(total float64, unit string) string {
				if n == 0 {
					return "–"
				}
				return short(total/float64(n)) + unit
			}

			sum, memory := results[i].total(), added[s.name]
			printRow(name, s.name, sum.shareOfCore(sum.servers), against, sum.shareOfCore(sum.clients),
				perClient(memory.members/1000, " kB"), perClient(memory.clients/1000, " kB"), perClient(memory.goroutines, ""),
				sum.shareOfOthers())
		}
	}
}

// serverShares returns the share of a core that the servers have used in each round.
func (all series) serverShares() (shares []float64) {
	for _, s := range all {
		shares = append(shares, s.servers.Seconds()/s.elapsed.Seconds())
	}
	return shares
}
