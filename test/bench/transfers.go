// This file measures transfers between accounts: in each of fencelock's ways, and with the libraries that users would pick
// instead. All languages take their turns on the same servers, and the balances are audited after every turn.

package main

import (
	"context"
	"fmt"
	"slices"
)

// work is the way in which the callers of a [driver] make a transfer.
type work string

const (
	withLocks    work = "locks"    // take both locks, read both balances, and commit
	byUpdate     work = "update"   // one call of update
	byUpdateOnce work = "once"     // the same with a new request ID
	byVersions   work = "versions" // a peer's fastest way: read, and write in one transaction that compares the versions
)

// transferLanguages has Java before Python, so that Curator's many requests finish the warm-up of ZooKeeper for kazoo.
var transferLanguages = []*language{golang, java, javaScript, python}

// ownTransfers returns fencelock's three ways in a language. The one with locks comes first, and then the plain update.
func (b *bench) ownTransfers(l *language) []service {
	way := func(name string, how work) service {
		s := b.fencelockIn(l).with(certificates)
		s.name = name
		s.work = how
		s.sharedServers = "fencelock for transfers"
		return s
	}
	return []service{way("locks", withLocks), way("update", byUpdate), way("update with an ID", byUpdateOnce)}
}

// peerTransfers returns the peers in a language. Those for etcd use the tuned members, and talk only to the leader.
func peerTransfers(l *language) []service {
	peer := func(library string, s service) service {
		s.sharedServers = s.name + " for transfers"
		s.name = library
		s.library = library
		s.language = l
		s.work = byVersions
		return s.with(certificates)
	}
	etcd, zooKeeper := mutexService(true), zooKeeperService()
	zooKeeper.warmUpSteps /= 3 // the drivers do the rest, with the requests that are measured

	return map[*language][]service{
		java:       {peer("Curator", zooKeeper)},
		javaScript: {peer("etcd3", etcd)},
		python:     {peer("kazoo", zooKeeper), peer("python-etcd3", etcd)},
	}[l]
}

func (b *bench) transferTable() table {
	t := table{
		title: "A transfer between two accounts",
		note:  securedNote + " An update's gain is over the locks. In a peer's line, the gain is that of the plain update over the peer.",
		columns: []any{"workload", "way", "rate", "gain in rate", "processor time per transfer", "gain in processor time",
			"in the servers", "in the client", "failed calls", "other programs, of the machine"},
		keepServers: true,
	}

	for _, l := range transferLanguages {
		prefix := "transfers in " + l.name
		own, peers := b.ownTransfers(l), peerTransfers(l)
		eight := workload{callers: 8, clients: 8, oneLock: true}
		t.rows = append(t.rows,
			b.transferRow(prefix+", one caller", workload{callers: 1, clients: 1}, slices.Concat(own, peers)),
			b.transferRow(prefix+", 64 callers", workload{callers: 64, clients: 1}, slices.Concat(own, peers)),
			b.transferRow(prefix+", 8 clients on one record", eight, slices.Concat(own[:2], peers)),
		)
	}
	return t
}

// transferRow lets the ways of one language take turns.
func (b *bench) transferRow(name string, w workload, ways []service) row {
	return row{name: name, measure: func(ctx context.Context, name string) {
		subjects := b.selected(ways...)
		results := b.takeTurns(ctx, name, subjects, func(s service, round int) sample { return b.takeTurn(ctx, b.scaled(w), s, round) })

		byWork := map[work]series{}
		for i, s := range subjects {
			byWork[s.work] = results[i]
		}

		for i, s := range subjects {
			if results[i] == nil {
				continue
			}

			ours, other := results[i], byWork[withLocks]
			if s.work == byVersions {
				ours, other = byWork[byUpdate], results[i]
			}
			var inRate, inTime string
			if s.work != withLocks && ours != nil && other != nil {
				inRate = ratios(ours.rates(), other.rates())
				inTime = ratios(other.costs(), ours.costs())
			}

			sum := results[i].total()
			printRow(name, s.name, thousands(int(median(results[i].rates())))+"/s", inRate, sum.perPair(sum.servers+sum.clients), inTime,
				sum.perPair(sum.servers), sum.perPair(sum.clients), sum.failures, sum.shareOfOthers())
		}
	}}
}

// costs returns the seconds of processor time that servers and clients spent on a pair, in each round.
func (all series) costs() (perPair []float64) {
	for _, s := range all {
		perPair = append(perPair, (s.servers+s.clients).Seconds()/float64(s.pairs))
	}
	return perPair
}

// auditTransfers checks the sums of the debited and the credited accounts against a driver's counts. A call that has failed
// may have been applied. With oneRecord, nothing is debited.
func auditTransfers(counts sample, debited, credited int64, oneRecord bool) error {
	switch {
	case !oneRecord && debited+credited != 0:
		return fmt.Errorf("the balances do not add up: %d were debited, and %d credited", -debited, credited)
	case credited < counts.pairs || credited > counts.pairs+counts.failures:
		return fmt.Errorf("%d were credited, but %d transfers succeeded and %d failed", credited, counts.pairs, counts.failures)
	}
	return nil
}
