package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
)

// measurement takes one turn of a service.
type measurement func(context.Context, service) sample

// securityTable compares one of fencelock's clients on secured members with the same client on open ones.
func (b *bench) securityTable() table {
	ours := b.fencelock()
	ownSession := ours
	ownSession.defaultSession = false

	callers := func(n, held int, do step) measurement {
		w := workload{callers: n, sessions: 1, clients: 1, held: held, step: do}
		return func(ctx context.Context, s service) sample { return b.takeTurn(ctx, b.scaled(w), s, 0) }
	}

	return table{
		title: "What security costs one client",
		note:  "Open members have neither TLS nor users. The others have both, and limit the user to two prefixes.",
		columns: []any{"workload", "security", "rate", "share of the open rate", "members' allocations per pair",
			"members' time per pair", "client's time per pair", "failed calls", "other programs, of the machine"},
		rows: []row{
			b.securityRow("64 callers", callers(64, 0, pair), ours, passwords, certificates, jwts),
			b.securityRow("1,024 callers", callers(1024, 0, pair), ours, passwords, certificates, jwts),
			b.securityRow("64 callers beside 300 held locks, NewSession",
				callers(64, 300, pair), ownSession, passwords),
			b.securityRow("64 callers that read and write", callers(64, 0, readAndWrite), ours, passwords),
			b.securityRow("4,096 partitions", b.takePartitions, ours, passwords),
			b.securityRow("64 callers in Python", callers(64, 0, pair), b.fencelockIn(python), passwords),
			b.securityRow("64 callers in JavaScript", callers(64, 0, pair), b.fencelockIn(javaScript), passwords),
			b.securityRow("64 callers in Java", callers(64, 0, pair), b.fencelockIn(java), passwords),
		},
	}
}

// securityRow lets an open service take turns with a copy of it for each kind of security. All have new members.
func (b *bench) securityRow(name string, turn measurement, open service, kinds ...security) row {
	open.name = "open"
	subjects := []service{open}
	for _, kind := range kinds {
		s := open.with(kind)
		s.name = string(kind)
		subjects = append(subjects, s)
	}

	return row{name: "security, " + name, measure: func(ctx context.Context, name string) {
		defer b.stopServers()
		results := b.takeTurns(ctx, name, subjects, func(s service, _ int) sample {
			b.servers(ctx, s).countAllocations = true
			return turn(ctx, s)
		})

		for i, result := range results {
			if result == nil {
				continue
			}

			share := ""
			if i > 0 && results[0] != nil {
				share = ratios(result.rates(), results[0].rates())
			}
			sum := result.total()
			printRow(name, subjects[i].name, thousands(int(median(result.rates())))+"/s", share,
				thousands(int(sum.memberAllocations/sum.pairs)), sum.perPair(sum.servers), sum.perPair(sum.clients),
				sum.failures, sum.shareOfOthers())
		}
	}}
}

// takePartitions lets the only worker of the largest possible group take all partitions, and leave. Each partition
// counts as a pair. The time begins with the first partition, because a new worker waits before it takes its share.
func (b *bench) takePartitions(ctx context.Context, s service) sample {
	servers := b.servers(ctx, s)
	defer servers.settle(ctx)
	c := newClient(s.target(ctx, servers, b.ttl)(0))
	defer c.Close()

	b.turns++
	group := recipe.Group{Name: fmt.Sprint("busy/", b.turns), Partitions: b.scale(4096)} // the most that a group can have
	working, leave := context.WithTimeout(ctx, 2*time.Minute)
	defer leave()

	var calls, held atomic.Int64
	var complete atomic.Bool
	began := make(chan time.Time, 1)
	before := servers.usage()
	err := recipe.Partition(working, c, group, func(ctx context.Context, _ *client.Lock, _ int) error {
		if calls.Add(1) == 1 {
			began <- time.Now()
		}

		defer held.Add(-1)
		if held.Add(1) == int64(group.Partitions) {
			complete.Store(true)
			leave()
		}
		<-ctx.Done()
		return nil
	})
	if !complete.Load() {
		check(err, "take all partitions")
	}

	took := time.Since(<-began)
	result := sample{usage: servers.usage().minus(before), pairs: int64(group.Partitions)}
	result.idle = result.elapsed - took
	result.failures = calls.Load() - result.pairs // partitions that were lost and taken again
	return result
}
