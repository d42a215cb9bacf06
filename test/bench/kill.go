package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

const (
	// clientsPerProcess keeps a process within its limit on open files, since a client connects to every member.
	clientsPerProcess = 2500

	// clientsAtOnce is how many clients start together. Thousands of concurrent handshakes would overload the machine.
	clientsAtOnce = 50
)

func (b *bench) killTable() table {
	of := func(clients int, services []service) row {
		return row{name: fmt.Sprintf("kill under %s idle clients", thousands(clients)), measure: func(ctx context.Context, name string) {
			for _, s := range b.selected(services...) {
				b.attempt(ctx, name, s, func() { b.killUnderIdleClients(ctx, name, s, b.scale(clients)) })
			}
		}}
	}
	all := b.idleServices()
	return table{
		title:   "The leader is killed under idle holders that are each a client",
		columns: []any{"workload", "service", "security", "locks lost before the kill", "after it"},
		rows:    []row{of(5000, all[:1]), extra(of(7500, all))},
	}
}

// idleServices returns the services of killTable, fencelock first. The Mutex's users have certificates, because etcd would check
// a password for every stream of every client.
func (b *bench) idleServices() []service {
	ours := b.fencelock().with(passwords)
	ours.defaultSession = false // the losses are counted by session

	mutex := mutexService(true).with(certificates)
	mutex.leaderOnly = false // its clients must outlive the leader

	zooKeeper := zooKeeperService().with(certificates)
	zooKeeper.dial = dialIdleZooKeeper
	return []service{ours, mutex, zooKeeper}
}

// killUnderIdleClients starts n clients that each hold a lock, kills the leader, and counts the locks that they lose.
func (b *bench) killUnderIdleClients(ctx context.Context, name string, s service, n int) {
	defer b.stopServers()
	servers := b.servers(ctx, s)

	var processes []*world.Process
	for first := 0; first < n; first += clientsPerProcess {
		description := must(json.Marshal(idleFleet{
			Service:   s.name,
			Endpoints: servers.endpoints,
			Security:  servers.security,
			TLSDir:    servers.tlsDir,
			Prefix:    fmt.Sprintf("held/%d/", first),
			Clients:   min(clientsPerProcess, n-first),
			TTL:       b.ttl,
		}))
		p := must(world.Launch(&world.Host{}, exec.Command(must(os.Executable()), "idle", string(description))))
		servers.cleanup(func() { _ = p.Kill() })
		processes = append(processes, p)
		lostSoFar(ctx, p) // waits until its locks are held
	}

	sleep(ctx, b.ttl/3) // each client has renewed its session, and watches its claim
	leader := servers.leaderLast(ctx)[2]
	before := lostSoFar(ctx, processes...)

	check(leader.Crash())
	sleep(ctx, 2*b.ttl) // a fleet may also fail at its second or third renewal
	after := lostSoFar(ctx, processes...) - before

	printRow(name, s.name, "TLS and "+s.security, before, fmt.Sprintf("%d of %d", after, n))
}

// lostReport matches the lines of runIdleClients.
var lostReport = regexp.MustCompile(`(?m)^(\d+) locks are lost$`)

// lostSoFar waits for a new report from each runIdleClients process, and returns the total number of lost locks.
func lostSoFar(ctx context.Context, processes ...*world.Process) (lost int) {
	for _, p := range processes {
		reports := lostReport.FindAllStringSubmatch(p.Text(), -1)
		for old := len(reports); len(reports) == old; reports = lostReport.FindAllStringSubmatch(p.Text(), -1) {
			if !p.Running() {
				check(fmt.Errorf("a process of clients has exited: %s", p.Text()))
			}
			sleep(ctx, 100*time.Millisecond)
			check(ctx.Err())
		}
		lost += must(strconv.Atoi(reports[len(reports)-1][1]))
	}
	return lost
}

// idleFleet describes the clients of one process.
type idleFleet struct {
	Service   string
	Endpoints []string
	Security  security
	TLSDir    string
	Prefix    string // the prefix of the clients' lock names
	Clients   int
	TTL       time.Duration
}

// runIdleClients runs the clients of an idleFleet, which is given as JSON. Once they all hold their locks, it keeps
// reporting how many locks are lost, until ctx ends.
func runIdleClients(ctx context.Context, description string) {
	var d idleFleet
	check(json.Unmarshal([]byte(description), &d))
	services := new(bench).idleServices()
	s := services[slices.IndexFunc(services, func(s service) bool { return s.name == d.Service })]

	servers := &deployment{endpoints: d.Endpoints, security: d.Security, tlsDir: d.TLSDir}
	var all fleet
	for first := 0; first < d.Clients; first += clientsAtOnce {
		n := min(clientsAtOnce, d.Clients-first)
		f := openFleet(ctx, s, servers, n, n, d.TTL)
		f.hold(ctx, fmt.Sprintf("%s%d-", d.Prefix, first))
		all.sessions = append(all.sessions, f.sessions...)
	}

	for ctx.Err() == nil {
		fmt.Println(all.sessionsLost(), "locks are lost")
		sleep(ctx, 500*time.Millisecond)
	}
}
