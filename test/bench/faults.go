package main

import (
	"context"
	"regexp"
	"slices"
	"time"

	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// scenario is a column of the table: rounds of faults, which repeat in random order.
type scenario struct {
	key     string // the name that selects the scenario in -faults
	title   string
	network bool // clients connect through proxies, and members have their own networks
	rounds  []round
}

// round is one round of faults.
type round struct {
	name            string                // the name of the network fault, if any
	holder          bool                  // a client pauses between its reads and its writes
	killed, stopped bool                  // what happens to a server
	link            func(*netfault.Proxy) // what happens between clients and servers
	partition       bool                  // a member is cut off from the others instead, if there are any
}

func scenarios() []scenario {
	type proxy = netfault.Proxy
	return []scenario{
		{"pause", "holders pause", false, []round{{holder: true}}},
		{"servers", "holders pause and servers fail", false, []round{
			{holder: true, killed: true},
			{killed: true},
			{stopped: true},
			{holder: true},
		}},
		{"network", "only the network fails", true, []round{
			{name: "black hole", link: (*proxy).Stall},
			{name: "requests held", link: (*proxy).StallRequests},
			{name: "replies held", link: (*proxy).StallReplies},
			{name: "replies lost", link: (*proxy).DropReplies},
			{name: "connections reset", link: (*proxy).Reset},
			{name: "latency", link: func(p *proxy) { p.Delay(300 * time.Millisecond) }},
			{name: "partition", link: (*proxy).Stall, partition: true},
		}},
	}
}

// inject injects the faults of one round, waits, undoes them, and lets everything
// recover.
func (t *trial) inject(ctx context.Context, round round) {
	client := t.clients[t.rand.IntN(len(t.clients))]
	length := stopTime
	if round.holder {
		// If this were interrupted, the client could stop later and never continue.
		check(client.StandStill(context.WithoutCancel(ctx)))
	}

	begin := history.Now()
	if len(t.deployment.servers) == 0 {
		length = externalPause
	} else if server := t.deployment.servers[t.rand.IntN(len(t.deployment.servers))]; round.killed {
		check(server.Crash())
		sleep(ctx, time.Second)
		check(server.Launch())
	} else if round.stopped {
		check(server.Pause())
		sleep(ctx, stopTime)
		check(server.Resume())
	} else if round.link != nil {
		t.disturb(ctx, round, client.Name, slices.Index(t.deployment.servers, server))
		t.faults = append(t.faults, history.Fault{
			Kind: round.name, Group: "network",
			Begin: begin, Healed: history.Now(), End: history.Now(),
		})
	}
	sleep(ctx, length-history.Now().Sub(begin))

	if round.holder {
		t.faults = append(t.faults, history.Fault{
			Kind: "SIGSTOP of a holder", Group: "client",
			Begin: begin, Healed: history.Now(), End: history.Now(),
			Victims: []string{client.Name}, Cost: history.Cost{Pauses: true},
		})
		check(client.Resume())
	}
	sleep(ctx, recoveryTime)
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// link is the proxy between one client and one server.
type link struct {
	*netfault.Proxy
	client string
	server int
}

// addresses returns where a new client finds the servers.
func (t *trial) addresses(client string) (all []string) {
	if !t.network {
		return t.deployment.endpoints
	}

	hostPort := regexp.MustCompile(`[\d.]{7,}:\d+`) // the addresses of PostgreSQL and Redis are parts of URLs
	for i, at := range t.deployment.endpoints {
		proxy := must(netfault.Listen("127.0.0.1:0", hostPort.FindString(at)))
		t.deployment.cleanup(func() { proxy.Close() })
		t.links = append(t.links, link{proxy, client, i})
		all = append(all, hostPort.ReplaceAllString(at, proxy.Addr()))
	}
	return all
}

// disturb breaks the network for stopTime. It chooses at random among the client's links, the server's links, and all links.
func (t *trial) disturb(ctx context.Context, round round, client string, server int) {
	scope := t.rand.IntN(3)
	if net := t.deployment.net; round.partition && net != nil {
		for _, other := range net.Members {
			a, b := net.Members[server].Address, other.Address
			out, in := must(net.Lose(a, b)), must(net.Lose(b, a))
			defer func() {
				check(out())
				check(in())
			}()
		}
	} else {
		for _, l := range t.links {
			if []bool{l.client == client, l.server == server, true}[scope] {
				round.link(l.Proxy)
				defer l.Pass()
			}
		}
	}

	sleep(ctx, stopTime)
}
