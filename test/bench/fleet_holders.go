package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/test/chaos/world"
)

// startHolders opens n of fencelock's sessions, each of which holds one lock.
func startHolders(ctx context.Context, endpoints []string, prefix string, n int, ttl time.Duration) *fleet {
	f := openFleet(ctx, fencelockFleet(0), endpoints, fleetClients, n, ttl)
	f.hold(ctx, prefix)
	return f
}

// idleHolders measures what holders cost while they do nothing, and then kills the leader.
func idleHolders(ctx context.Context, opts fleetOptions) {
	var servers deployment
	defer servers.stop()
	startFencelock(ctx, &servers)
	n := opts.scale(50_000)
	holders := startHolders(ctx, servers.endpoints, "held/", n, opts.ttl)
	defer holders.close()
	sleep(ctx, opts.ttl/3) // each session has been renewed

	requestsBefore := servers.requests()
	begin := time.Now()
	clientsBefore, membersBefore := cpu(os.Getpid()), servers.cpu()
	sleep(ctx, opts.ttl)
	clients, members := cpu(os.Getpid())-clientsBefore, servers.cpu()-membersBefore
	seconds := time.Since(begin).Seconds()
	requests := (servers.requests() - requestsBefore) / seconds / float64(n)
	largest := 0
	for _, m := range servers.servers {
		largest = max(largest, memory(m.(*member).Pid()))
	}
	lostIdle := holders.locksLost()

	check(servers.leaderLast(ctx)[2].Crash())
	sleep(ctx, 2*opts.ttl) // a new leader restarts every lease, so a lease that is not renewed outlasts one TTL
	check(ctx.Err())

	share := func(cpu time.Duration) string { return fmt.Sprintf("%.1f %%", 100*cpu.Seconds()/seconds) }
	printHeader("idle holders", "members, of a core", "clients, of a core", "largest member", "requests per holder",
		"locks lost while idle", "after kill -9 of the leader")
	printRow(thousands(n), share(members), share(clients), fmt.Sprintf("%d MiB", largest>>20), fmt.Sprintf("%.2f/s", requests),
		lostIdle, holders.locksLost()-lostIdle)
}

// memory returns the resident memory of a process in bytes, including mapped files.
func memory(pid int) int {
	fields := strings.Fields(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid)))))
	return must(strconv.Atoi(fields[1])) * os.Getpagesize()
}

// requests returns how many gRPC messages fencelock's members have received from clients.
func (s *deployment) requests() (sum float64) {
	counter := regexp.MustCompile(`(?m)^grpc_server_msg_received_total\{.*\} (\S+)$`)
	for _, m := range s.servers {
		response := must(http.Get("http://" + m.(*member).host.Address + metricsPort + "/metrics"))
		text := must(io.ReadAll(response.Body))
		response.Body.Close()
		for _, match := range counter.FindAllSubmatch(text, -1) {
			sum += must(strconv.ParseFloat(string(match[1]), 64))
		}
	}
	return sum
}

const (
	doomedPrefix = "doomed/"
	doomedReady  = "all locks are held"
)

// runHolders is the process that massDeath kills.
func runHolders(ctx context.Context, n, ttl string, endpoints []string) {
	startHolders(ctx, endpoints, doomedPrefix, must(strconv.Atoi(n)), must(time.ParseDuration(ttl)))
	fmt.Println(doomedReady)
	<-ctx.Done()
}

// massDeath kills a process with many holders, and measures when their locks are free and
// what other sessions notice.
func massDeath(ctx context.Context, opts fleetOptions) {
	var servers deployment
	defer servers.stop()
	startFencelock(ctx, &servers)
	others := startHolders(ctx, servers.endpoints, "held/", opts.scale(1000), opts.ttl)
	defer others.close()
	bystander := openFleet(ctx, fencelockFleet(0), servers.endpoints, 1, 1, opts.ttl)
	defer bystander.close()

	n := opts.scale(10_000)
	args := append([]string{"holders", strconv.Itoa(n), opts.ttl.String()}, servers.endpoints...)
	doomed := must(world.Launch(&world.Host{}, exec.Command(must(os.Executable()), args...)))
	servers.cleanup(func() { _ = doomed.Kill() })
	for !strings.Contains(doomed.Text(), doomedReady) {
		if !doomed.Running() {
			check(fmt.Errorf("the holders' process has exited: %s", doomed.Text()))
		}
		sleep(ctx, 100*time.Millisecond)
		check(ctx.Err())
	}
	sleep(ctx, opts.ttl/3) // each session has been renewed

	etcd := dialEtcd(servers.endpoints, "")
	defer etcd.Close()
	prefix := must(keys.NewSpace(keys.DefaultNamespace)).Locks(doomedPrefix)
	countKeys := func() int { // claims and seals: both go with their lease
		return int(must(etcd.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count)
	}
	held := countKeys()

	var longest time.Duration
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watching, stop := context.WithCancel(ctx)
	defer stop()
	watcher.Go(func() { longest = longestPair(watching, bystander.sessions[0]) })

	check(doomed.Kill())
	killed := time.Now()
	var first, last time.Duration
	for left := held; left > 0; {
		sleep(ctx, 100*time.Millisecond)
		left = countKeys()
		last = time.Since(killed)
		if left < held && first == 0 {
			first = last
		}
	}
	sleep(ctx, opts.ttl/3) // a holder whose renewals were delayed may not have reached its deadline yet
	stop()
	watcher.Wait()

	seconds := func(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }
	printHeader("holders killed", "TTL", "first lock free after", "last lock free after", "other locks lost",
		"a bystander's longest lock and unlock")
	printRow(thousands(n), opts.ttl, seconds(first), seconds(last), fmt.Sprintf("%d of %d", others.locksLost(), len(others.locks)),
		seconds(longest))
}

// longestPair locks and unlocks every 10 ms until ctx ends. It returns the longest time that
// a pair took, including retries after errors.
func longestPair(ctx context.Context, s session) (longest time.Duration) {
	for ctx.Err() == nil {
		begin := time.Now()
		_ = world.Until(ctx, func() error { return s.use(ctx, "bystander") }) // fails only when ctx ends
		longest = max(longest, time.Since(begin))
		sleep(ctx, 10*time.Millisecond)
	}
	return longest
}
