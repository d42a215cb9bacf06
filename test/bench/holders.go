package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// startHolders opens n of fencelock's sessions on some clients. Each holds one lock.
func startHolders(ctx context.Context, servers *deployment, prefix string, clients, n int, ttl time.Duration) *fleet {
	f := openFleet(ctx, service{dial: dialFencelock(0)}, servers, clients, n, ttl)
	servers.cleanup(f.close)
	f.hold(ctx, prefix)
	return f
}

func (b *bench) idleTable() table {
	return table{
		title: "Idle holders on 16 clients",
		note:  securedNote,
		columns: []any{"workload", "members, of a core", "clients, of a core", "largest member", "requests per holder",
			"locks lost while idle", "after kill -9 of the leader"},
		rows: []row{{name: "50,000 idle holders", measure: b.idleHolders}},
	}
}

// idleHolders measures what holders cost while they do nothing, and then kills the leader.
func (b *bench) idleHolders(ctx context.Context, name string) {
	const received = "grpc_server_msg_received_total"
	servers := b.servers(ctx, b.fencelock().with(certificates))
	n := b.scale(50_000)
	holders := startHolders(ctx, servers, "held/", sharedClients, n, b.ttl)
	sleep(ctx, b.ttl/3) // each session has been renewed

	requestsBefore, before := servers.metric(ctx, received), servers.usage()
	sleep(ctx, b.ttl)
	used := servers.usage().minus(before)
	requests := (servers.metric(ctx, received) - requestsBefore) / used.elapsed.Seconds() / float64(n)

	largest := 0
	for _, m := range servers.servers {
		largest = max(largest, memory(m.(*member).Pid()))
	}
	lostIdle := holders.locksLost()

	check(servers.leaderLast(ctx)[2].Crash())
	sleep(ctx, b.expiryTime())
	check(ctx.Err())
	printRow(name, used.shareOfCore(used.servers), used.shareOfCore(used.clients), fmt.Sprintf("%d MiB", largest>>20),
		fmt.Sprintf("%.2f/s", requests), lostIdle, holders.locksLost()-lostIdle)
}

func (b *bench) clientsTable() table {
	return table{
		title: "Idle holders that are each a client",
		columns: []any{"workload", "members, of a core", "clients, of a core",
			fmt.Sprintf("members' time per client in %v at rest", b.twoRenewals()), "in the same time after kill -9 of the leader",
			"locks lost while idle", "after the kill", "after a restart, a grant and a change of the leader"},
		rows: []row{
			{name: "2,000 idle clients with passwords", measure: b.idleClients(2000, passwords)},
			{name: "3,500 idle clients with passwords", measure: b.idleClients(3500, passwords)},
			{name: "5,000 idle clients without users", measure: b.idleClients(5000, noSecurity), extra: true},
			{name: "5,000 idle clients with passwords", measure: b.idleClients(5000, passwords), extra: true},
			{name: "5,000 idle clients with certificates", measure: b.idleClients(5000, certificates), extra: true},
		},
	}
}

// twoRenewals returns the time in which each session is renewed twice. A fleet has about as long to recover from a kill.
func (b *bench) twoRenewals() time.Duration { return b.ttl * 2 / 3 }

// idleClients measures idle holders that each have their own client. Then it kills the leader, to which all clients are
// connected. Finally, it restarts that member, grants another user a prefix, and transfers the leadership.
func (b *bench) idleClients(clients int, kind security) func(context.Context, string) {
	return func(ctx context.Context, name string) {
		defer b.stopServers()
		servers := b.servers(ctx, b.fencelock().with(kind))
		n := b.scale(clients)
		holders := startHolders(ctx, servers, "held/", n, n, b.ttl)

		members := servers.leaderLast(ctx)
		leader, followers := members[2], &deployment{servers: members[:2]}
		sleep(ctx, b.ttl/3) // each client has found the leader, and watches its claim

		before := servers.usage()
		sleep(ctx, b.twoRenewals())
		atRest := servers.usage().minus(before)
		lostIdle := holders.locksLost()

		before = followers.usage()
		check(leader.Crash())
		sleep(ctx, b.twoRenewals())
		afterKill := followers.usage().minus(before)
		sleep(ctx, b.expiryTime()-b.twoRenewals())
		lostKilled := holders.locksLost()

		lostLater := "not tried" // a fleet that has overloaded the members keeps them from answering in time
		if lostKilled == 0 {
			check(leader.Launch())
			servers.awaitReady(ctx)
			servers.grant(ctx, "another", "other/")
			servers.moveLeader(ctx)
			sleep(ctx, b.expiryTime())
			lostLater = strconv.Itoa(holders.locksLost())
		}

		check(ctx.Err())
		perClient := func(u usage) string { return short(1000*u.servers.Seconds()/float64(n)) + " ms" }
		printRow(name, atRest.shareOfCore(atRest.servers), atRest.shareOfCore(atRest.clients), perClient(atRest), perClient(afterKill),
			lostIdle, lostKilled-lostIdle, lostLater)
	}
}

// moveLeader hands the leadership to another member, as a leader does before it stops.
func (s *deployment) moveLeader(ctx context.Context) {
	leader := s.leader(ctx)
	etcd := s.dialRoot()
	defer etcd.Close()

	follower := must(etcd.Status(ctx, s.endpoints[(leader+1)%len(s.endpoints)])).Header.MemberId
	conn := must(etcd.Dial(s.endpoints[leader]))
	defer conn.Close()
	must(pb.NewMaintenanceClient(conn).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: follower}))
}

const (
	doomedPrefix = "held/doomed/"
	doomedReady  = "all locks are held"
)

// runHolders is the process that massDeath kills.
func runHolders(ctx context.Context, n, ttl, tlsDir string, endpoints []string) {
	servers := &deployment{endpoints: endpoints, security: certificates, tlsDir: tlsDir}
	startHolders(ctx, servers, doomedPrefix, sharedClients, must(strconv.Atoi(n)), must(time.ParseDuration(ttl)))
	fmt.Println(doomedReady)
	<-ctx.Done()
}

func (b *bench) deathTable() table {
	return table{
		title: "Holders that die together",
		note:  securedNote,
		columns: []any{"workload", "TTL", "first lock free after", "last lock free after", "other locks lost",
			"a bystander's longest lock and unlock"},
		rows: []row{{name: "death of 10,000 holders", measure: b.massDeath}},
	}
}

// massDeath kills a process with many holders, and measures when their locks are free and
// what other sessions notice.
func (b *bench) massDeath(ctx context.Context, name string) {
	servers := b.servers(ctx, b.fencelock().with(certificates))
	others := startHolders(ctx, servers, "held/", sharedClients, b.scale(1000), b.ttl)
	bystander := openFleet(ctx, b.fencelock(), servers, 1, 1, b.ttl)
	defer bystander.close()

	n := b.scale(10_000)
	args := append([]string{"holders", strconv.Itoa(n), b.ttl.String(), servers.tlsDir}, servers.endpoints...)
	doomed := must(world.Launch(&world.Host{}, exec.Command(must(os.Executable()), args...)))
	servers.cleanup(func() { _ = doomed.Kill() })
	for !strings.Contains(doomed.Text(), doomedReady) {
		if !doomed.Running() {
			check(fmt.Errorf("the holders' process has exited: %s", doomed.Text()))
		}
		sleep(ctx, 100*time.Millisecond)
		check(ctx.Err())
	}
	sleep(ctx, b.ttl/3) // each session has been renewed

	etcd := servers.dialRoot()
	defer etcd.Close()
	prefix := must(keys.NewSpace(keys.DefaultNamespace)).Locks(doomedPrefix)
	countKeys := func() int { // claims and seals are both deleted when their lease expires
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
	sleep(ctx, b.ttl/3) // a holder whose renewals were delayed may not have reached its deadline yet
	stop()
	watcher.Wait()

	printRow(name, b.ttl, seconds(first), seconds(last), fmt.Sprintf("%d of %d", others.locksLost(), len(others.locks)),
		seconds(longest))
}

// longestPair locks and unlocks every 10 ms until ctx ends. It returns the longest time that
// a pair took, including retries after errors.
func longestPair(ctx context.Context, s session) (longest time.Duration) {
	for ctx.Err() == nil {
		begin := time.Now()
		_ = world.Until(ctx, func() error { return pair(ctx, s, "busy/bystander") }) // fails only when ctx ends
		longest = max(longest, time.Since(begin))
		sleep(ctx, 10*time.Millisecond)
	}
	return longest
}
