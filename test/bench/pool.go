package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
)

// This is the load on a pool. It has more callers than locks, so every moment that a lock is idle lowers the rate.
const (
	poolSize    = 16
	poolCallers = 20
	poolBurst   = 200 // callers that arrive together, and take one lock each
	poolClients = 4
	poolHold    = 50 * time.Millisecond
)

func (b *bench) poolTable() table {
	return table{
		title:   fmt.Sprintf("%d callers that keep one of %d locks or permits for %v", poolCallers, poolSize, poolHold),
		note:    securedNote,
		columns: []any{"workload", "load", "pool", "semaphore", "pool / semaphore"},
		rows:    []row{{name: "pool beside a semaphore", measure: b.poolBesideSemaphore}},
	}
}

// taker takes a lock of the pool, or a permit.
type taker func(context.Context, *client.Client) (taken, error)

type taken interface {
	Unlock(context.Context) error
	UnlockAsync()
}

func (b *bench) poolBesideSemaphore(ctx context.Context, name string) {
	var pool recipe.Pool
	for i := range poolSize {
		pool.Names = append(pool.Names, fmt.Sprint("busy/devices/", i))
	}
	lockAny := func(ctx context.Context, c *client.Client) (taken, error) { return recipe.LockAny(ctx, c, pool) }
	permit := func(ctx context.Context, c *client.Client) (taken, error) {
		return c.Semaphore("busy/devices", poolSize).Acquire(ctx, client.Options{})
	}

	for _, s := range b.selected(b.fencelock().with(certificates)) {
		to := s.target(ctx, b.servers(ctx, s), b.ttl)
		var clients []*client.Client
		for i := range poolClients {
			c := newClient(to(i))
			defer c.Close()
			clients = append(clients, c)
		}

		for _, load := range []struct {
			name  string
			burst int
		}{{"steady", 0}, {"after a burst", b.scale(poolBurst)}} {
			var ours, permits []float64
			for range b.rounds {
				ours = append(ours, b.grantRate(ctx, clients, load.burst, lockAny))
				permits = append(permits, b.grantRate(ctx, clients, load.burst, permit))
			}
			printRow(name, load.name, short(median(ours))+"/s", short(median(permits))+"/s", ratios(ours, permits))
		}
	}
}

// grantRate first serves a burst of callers. Then it runs the steady callers for one turn, and returns their grants per second.
func (b *bench) grantRate(ctx context.Context, clients []*client.Client, burst int, take taker) float64 {
	use := func(caller int) {
		l := must(take(ctx, clients[caller%len(clients)]))
		sleep(ctx, poolHold)
		check(l.Unlock(ctx))
	}
	check(each(burst, use))

	var grants atomic.Int64
	began := time.Now()
	check(each(poolCallers, func(caller int) {
		for time.Since(began) < b.turn {
			use(caller)
			grants.Add(1)
		}
	}))
	return float64(grants.Load()) / time.Since(began).Seconds()
}
