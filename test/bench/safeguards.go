package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// slowWrite is how long a slow member takes to apply each write. That allows at most 166 locks and unlocks a second.
const slowWrite = 3 * time.Millisecond

// overload describes one turn of safeguardTable. Each session has one caller, and each caller its own lock.
type overload struct {
	Sessions, Clients int
	FastApply         bool // the members are not slowed down
	Busy              bool // other programs keep all processors busy
	TTL               time.Duration
}

// damage is the result of an overload.
type damage struct {
	Rate, FailedCalls, SessionsLost, Refusals int
}

// safeguardTable overloads the members with all safeguards, and then without one of them at a time.
func (b *bench) safeguardTable() table {
	return table{
		title:   "Overload without each safeguard",
		note:    securedNote + " Overload varies, so the figures of all rounds are listed.",
		columns: []any{"workload", "service", "locks a second", "failed calls", "sessions lost", "refusals"},
		rows: []row{
			b.safeguardRow("slow apply, 600 clients", overload{Sessions: 600, Clients: 600}, slowDelay, shedding),
			b.safeguardRow("slow apply, busy machine", overload{Sessions: 600, Clients: 600, Busy: true}, starvedDelay, staying),
			b.safeguardRow("slow apply, 2,048 sessions", overload{Sessions: 2048, Clients: 12}, budget, refusalDelay),
			b.safeguardRow("slow apply, 4,096 sessions", overload{Sessions: 4096, Clients: 4},
				writeLimit, urgentSlots, refusalBackoff, renewalLimit),
			b.safeguardRow("slow apply, 2,048 clients", overload{Sessions: 2048, Clients: 2048}, shedding),
			b.safeguardRow("fast apply, 4,096 clients", overload{Sessions: 4096, Clients: 4096, FastApply: true},
				starvedDelay, staying, refusalDelay),
		},
	}
}

func (b *bench) safeguardRow(name string, o overload, safeguards ...safeguard) row {
	return row{name: name, extra: true, measure: func(ctx context.Context, name string) {
		o.Sessions = b.scale(o.Sessions)
		o.Clients = b.scale(o.Clients)
		o.TTL = b.ttl

		dir := must(os.MkdirTemp("", "fencelock-bench-"))
		defer os.RemoveAll(dir)
		newOverlay().build(dir)

		var subjects []safeguard
		for _, off := range append([]safeguard{""}, safeguards...) {
			if b.only.MatchString(off.service()) {
				subjects = append(subjects, off)
			}
		}

		results := make([][]damage, len(subjects))
		for _, i := range interleave(b.rounds, len(subjects)) {
			d := o.runWithout(ctx, dir, subjects[i])
			progress("%s: %+v", subjects[i].service(), d)
			results[i] = append(results[i], d)
		}

		for i, rounds := range results {
			list := func(figure func(damage) int) string {
				return strings.Join(names(rounds, func(d damage) string { return thousands(figure(d)) }), "; ")
			}
			printRow(name, subjects[i].service(),
				list(func(d damage) int { return d.Rate }),
				list(func(d damage) int { return d.FailedCalls }),
				list(func(d damage) int { return d.SessionsLost }),
				list(func(d damage) int { return d.Refusals }))
		}
	}}
}

// service returns the label of a run without s. If s is empty, the run has all safeguards.
func (s safeguard) service() string {
	if s == "" {
		return "fencelock"
	}
	return "without " + string(s)
}

// runWithout takes a turn with the programs in dir. That needs a child process, because the clients of this one have no switches.
func (o overload) runWithout(ctx context.Context, dir string, off safeguard) (d damage) {
	check(os.WriteFile(filepath.Join(dir, "without"), []byte(off), 0o600))

	cmd := exec.CommandContext(ctx, filepath.Join(dir, "bench"), "overload", string(must(json.Marshal(o))))
	cmd.Env = append(os.Environ(), "TMPDIR="+dir) // so that the members' data is removed even if the child is killed
	cmd.Stderr = os.Stderr
	check(json.Unmarshal(must(cmd.Output()), &d))
	return d
}

// runOverload runs an overload, which is given as JSON, on new members. It prints the damage as JSON.
//
// The clients are never closed, since the members would take long to answer. They end with the process.
func runOverload(ctx context.Context, description string) {
	var o overload
	check(json.Unmarshal([]byte(description), &o))
	b := &bench{ttl: o.TTL, program: filepath.Join(filepath.Dir(os.Args[0]), "fencelock"), running: map[string]*deployment{}}
	defer b.stopServers()

	// Start the fleet while the members are still fast.
	s := b.fencelock().with(certificates)
	s.defaultSession = false // the losses are counted by session
	servers := b.servers(ctx, s)
	root := servers.dialRoot()
	f := openFleet(ctx, s, servers, o.Clients, o.Sessions, o.TTL)
	l := b.startLoad(ctx, workload{callers: o.Sessions, step: pair}, f)
	l.await(ctx, 2*o.Sessions, 30*time.Second)

	// Overload them for long enough to lose sessions.
	if !o.FastApply {
		check(world.Until(ctx, func() error {
			_, err := root.Put(ctx, "slow apply", slowWrite.String())
			return err
		}))
	}
	if o.Busy {
		for range runtime.NumCPU() {
			loop := must(world.Launch(&world.Host{}, exec.Command("sh", "-c", "while :; do :; done")))
			servers.cleanup(func() { _ = loop.Kill() })
		}
	}
	pairsBefore := l.pairs.Load()
	sleep(ctx, b.expiryTime())
	check(ctx.Err())

	fmt.Println(string(must(json.Marshal(damage{
		Rate:         int(float64(l.pairs.Load()-pairsBefore) / b.expiryTime().Seconds()),
		FailedCalls:  int(l.failures.Load()),
		SessionsLost: f.sessionsLost(),
		Refusals:     int(servers.metric(ctx, "fencelock_overload_refusals_total")),
	}))))
}
