package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"runtime/metrics"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// usage holds resource counters. Only the difference between two readings is meaningful.
type usage struct {
	elapsed                   time.Duration
	servers, clients, machine time.Duration // processor time; the clients are this process
	allocations               int64         // the number of allocations made by the clients
	memberAllocations         int64         // only counted for the table of what security costs
}

func (s *deployment) usage() usage {
	var inMembers float64
	if s.countAllocations {
		inMembers = s.metric(context.Background(), "go_memstats_mallocs_total")
	}

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return usage{
		elapsed:           clock(unix.CLOCK_MONOTONIC),
		servers:           s.cpu(),
		clients:           cpu(os.Getpid()),
		machine:           machineCPU(),
		allocations:       int64(stats.Mallocs),
		memberAllocations: int64(inMembers),
	}
}

func (u usage) plus(v usage) usage {
	return usage{
		elapsed:           u.elapsed + v.elapsed,
		servers:           u.servers + v.servers,
		clients:           u.clients + v.clients,
		machine:           u.machine + v.machine,
		allocations:       u.allocations + v.allocations,
		memberAllocations: u.memberAllocations + v.memberAllocations,
	}
}

func (u usage) minus(v usage) usage {
	return usage{
		elapsed:           u.elapsed - v.elapsed,
		servers:           u.servers - v.servers,
		clients:           u.clients - v.clients,
		machine:           u.machine - v.machine,
		allocations:       u.allocations - v.allocations,
		memberAllocations: u.memberAllocations - v.memberAllocations,
	}
}

// shareOfCore formats processor time as a share of the elapsed time.
func (u usage) shareOfCore(cpu time.Duration) string {
	return fmt.Sprintf("%.1f %%", 100*cpu.Seconds()/u.elapsed.Seconds())
}

// shareOfOthers formats how much of the machine went to neither servers nor clients. It shows a disturbed measurement.
func (u usage) shareOfOthers() string {
	others := max(0, u.machine-u.servers-u.clients)
	return fmt.Sprintf("%.0f %%", 100*others.Seconds()/u.elapsed.Seconds()/float64(runtime.NumCPU()))
}

// cpu returns the processor time that the servers have used together.
func (s *deployment) cpu() (sum time.Duration) {
	for _, one := range s.servers {
		sum += cpu(one.(interface{ Pid() int }).Pid())
	}
	return sum
}

// cpu returns the processor time that a process has used. Its clock has the ID that clock_getcpuclockid(3) computes.
func cpu(pid int) time.Duration { return clock(int32(^pid<<3 | 2)) }

func clock(id int32) time.Duration {
	var now unix.Timespec
	check(unix.ClockGettime(id, &now), "read the clock of a process, which may have exited")
	return time.Duration(now.Nano())
}

// machineCPU returns the time for which the processors were not idle, including what a hypervisor took from them.
func machineCPU() time.Duration {
	var user, nice, system, idle, waiting, interrupts, softInterrupts, stolen time.Duration
	must(fmt.Sscan(strings.TrimPrefix(string(must(os.ReadFile("/proc/stat"))), "cpu"),
		&user, &nice, &system, &idle, &waiting, &interrupts, &softInterrupts, &stolen))
	return (user + nice + system + interrupts + softInterrupts + stolen) * 10 * time.Millisecond
}

// memory returns the resident memory of a process in bytes, including mapped files.
func memory(pid int) int {
	fields := strings.Fields(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid)))))
	return must(strconv.Atoi(fields[1])) * os.Getpagesize()
}

// settle waits up to 5 s until the servers use less than a fifth of a core, so that their cleanup does not slow the next service.
func (s *deployment) settle(ctx context.Context) {
	const interval = 50 * time.Millisecond
	for range 100 {
		before := s.cpu()
		sleep(ctx, interval)
		if s.cpu()-before < interval/5 {
			return
		}
	}
}

// warmCycles is how many collections it takes until a heap has reached its full size: the first one sets that size.
const warmCycles = 2

// touchHeap makes garbage until the heap has reached its full size. In a virtual machine, the first
// touch of a page is so slow that a process whose heap still grows can take twice the processor time.
func touchHeap() {
	cycles := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}}
	collections := func() uint64 {
		metrics.Read(cycles)
		return cycles[0].Value.Uint64()
	}

	for before := collections(); collections() < before+warmCycles; {
		garbage := make([]byte, 32*os.Getpagesize())
		for i := 0; i < len(garbage); i += os.Getpagesize() {
			garbage[i] = 1
		}
	}
}

// touchHeaps is touchHeap for the members of fencelock and etcd. Scraping a member's metrics makes it produce garbage, and
// also tells how many collections it has run.
func (s *deployment) touchHeaps(ctx context.Context) {
	const collections = "go_gc_duration_seconds_count"
	check(each(len(s.metrics), func(i int) {
		before := metric(ctx, s.metrics[i], collections)
		for metric(ctx, s.metrics[i], collections) < before+warmCycles {
		}
	}))
}

// logSyncs returns how often a member of fencelock or etcd has synced its Raft log, on average. It is 0 for other services.
func (s *deployment) logSyncs(ctx context.Context) float64 {
	return s.metric(ctx, "etcd_disk_wal_fsync_duration_seconds_count") / float64(len(s.servers))
}

// metric returns the sum of a metric over all members.
func (s *deployment) metric(ctx context.Context, name string) (sum float64) {
	for _, url := range s.metrics {
		sum += metric(ctx, url, name)
	}
	return sum
}

// metric returns the sum of a member's metric over all labels.
func metric(ctx context.Context, url, name string) float64 { return scrape(ctx, url).sum(name) }

// metricsPage holds the metrics of a member, in Prometheus's text format.
type metricsPage string

func scrape(ctx context.Context, url string) metricsPage {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	request := must(http.NewRequestWithContext(ctx, http.MethodGet, url, nil))
	request.Header.Set("Accept-Encoding", "identity")
	response := must(http.DefaultClient.Do(request))
	defer response.Body.Close()
	return metricsPage(must(io.ReadAll(response.Body)))
}

// sum returns the sum of a metric over all labels. To select by the first label, end the name with {label="value".
func (p metricsPage) sum(name string) (sum float64) {
	found := false
	for line := range strings.Lines(string(p)) {
		if strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{") || strings.HasPrefix(line, name+",") {
			fields := strings.Fields(line)
			sum += must(strconv.ParseFloat(fields[len(fields)-1], 64))
			found = true
		}
	}
	if !found {
		check(fmt.Errorf("a member has no metric %s", name))
	}
	return sum
}
