package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

func (b *bench) listingTable() table {
	return table{
		title: `One caller locks and unlocks, while another user runs "kv list PREFIX/ --peek -o json" in a loop`,
		note:  securedNote,
		columns: []any{"workload", "lock and unlock", "alone", "during the listings", "ratio",
			"one listing", "its peak memory", "CPU used by others"},
		rows: []row{{name: "listing 100,000 records", measure: b.lockDuringListings}},
	}
}

func (b *bench) lockDuringListings(ctx context.Context, name string) {
	s := b.fencelock().with(certificates)
	servers := b.servers(ctx, s)
	records := b.scale(100_000)
	putBalances(ctx, servers, records)

	f := openFleet(ctx, s, servers, 1, 1, b.ttl)
	defer f.close()

	// Each slice has one figure for each round, or for each listing. The first index is 1 during listings.
	var medians, tails, longest [2][]float64
	var durations []float64
	var peak int
	var used usage // without listings, which would count as other programs
	for _, listing := range interleave(b.rounds, 2) {
		servers.settle(ctx)
		before := servers.usage()
		turn, end := context.WithTimeout(ctx, b.turn)
		done := make(chan error, 1)
		go func() {
			done <- try(func() {
				for listing == 1 && turn.Err() == nil {
					took, memory := b.listBalances(ctx, servers, records)
					durations = append(durations, took.Seconds())
					peak = max(peak, memory)
				}
				<-turn.Done()
			})
		}()

		var ms []float64
		for len(done) == 0 {
			began := time.Now()
			check(pair(ctx, f.sessions[0], "busy/bystander"))
			ms = append(ms, 1000*time.Since(began).Seconds())
		}
		end()
		check(<-done)
		if listing == 0 {
			used = used.plus(servers.usage().minus(before))
		}

		slices.Sort(ms)
		medians[listing] = append(medians[listing], median(ms))
		tails[listing] = append(tails[listing], ms[len(ms)*99/100])
		longest[listing] = append(longest[listing], ms[len(ms)-1])
	}

	line := func(figure string, ms [2][]float64) {
		printRow(name, figure, short(median(ms[0]))+" ms", short(median(ms[1]))+" ms", ratios(ms[1], ms[0]),
			short(median(durations))+" s", fmt.Sprint(peak>>20, " MiB"), used.shareOfOthers())
	}
	line("median", medians)
	line("99th percentile", tails)
	line("longest", longest)
}

// putBalances writes one record of 100 bytes behind each of n locks.
func putBalances(ctx context.Context, servers *deployment, n int) {
	root := servers.dialRoot()
	defer root.Close()

	space := must(keys.NewSpace(""))
	var puts []clientv3.Op
	for i := range n {
		puts = append(puts, clientv3.OpPut(space.Record(fmt.Sprint("held/accounts/", i), "balance"), strings.Repeat("1", 100)))
	}
	for batch := range slices.Chunk(puts, 100) {
		must(root.Txn(ctx).Then(batch...).Commit())
	}
}

// listBalances runs the command as the second user, and checks the number of records. It returns the time that
// the command took, and its peak memory in bytes.
func (b *bench) listBalances(ctx context.Context, servers *deployment, want int) (took time.Duration, peak int) {
	program := b.program
	if program == "" {
		program = fencelockPath()
	}
	cmd := exec.CommandContext(ctx, program, "kv", "list", "held/accounts/", "--peek", "-o", "json",
		"--endpoints", strings.Join(servers.endpoints, ","))
	cmd.Env = servers.login(userName(1)).variables()
	cmd.Stderr = os.Stderr
	lines := bufio.NewScanner(must(cmd.StdoutPipe()))

	began := time.Now()
	check(cmd.Start())
	got := 0
	for lines.Scan() {
		if string(lines.Bytes()) != "  {" {
			continue
		}
		if got%1000 == 0 {
			peak = max(peak, peakMemory(cmd.Process.Pid))
		}
		got++
	}

	check(cmd.Wait(), "kv list")
	if got != want {
		check(fmt.Errorf("kv list printed %d records, want %d", got, want))
	}
	return time.Since(began), peak
}

// peakMemory returns the highest resident memory of a process so far in bytes, or 0 if it has exited. The figure that
// wait4 reports would include the memory of this process, from which it was forked.
func peakMemory(pid int) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kib int
	_, _ = fmt.Sscan(rest, &kib)
	return kib << 10
}
