package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"
)

// rateTables returns the tables that compare how often services can do the same work.
func (b *bench) rateTables() []table {
	ours := b.fencelock()
	mutexes := secured(certificates, ours, mutexService(false), mutexService(true))
	all := append(slices.Clone(mutexes), zooKeeperService().with(certificates), redisService())
	languages := secured(certificates, b.languages()...)
	histories := secured(certificates, ours, b.withoutHistory())
	queues := secured(certificates, ours, b.withSemaphores())

	one := workload{callers: 1, sessions: 1, clients: 1, brief: true}
	oneClient := func(callers int) workload { return workload{callers: callers, sessions: 1, clients: 1, brief: true} }
	eight := workload{callers: 8, sessions: 8, clients: 8, oneLock: true, brief: true}
	clients := func(n int) workload { return workload{callers: n, sessions: n, clients: n} }
	shared := func(n int) workload { return workload{callers: n, sessions: n, clients: sharedClients} }
	queue := func(n int) workload { return workload{callers: n, sessions: n, clients: sharedClients, oneLock: true} }
	inOneProcess := workload{callers: 64, sessions: 1, clients: 1}
	slowed := clients(1024)
	slowed.slowed = true

	columns := rateColumns("rate")
	return []table{
		{title: "Compared with other locks", note: securedNote + " " + redisNote, columns: columns, rows: []row{
			b.rateRow("lock and unlock, one caller", one, pair, all...),
			b.rateRow("lock and UnlockAsync, one caller", one, pairAsync, all...),
			b.rateRow("64 locks, one client", oneClient(64), pair, all...),
			b.rateRow("1,024 locks, one client", oneClient(1024), pair, all...),
			b.rateRow("64 clients", clients(64), pair, all...),
			b.rateRow("one lock among 8, with UnlockAsync", eight, pairAsync, all...),
			b.rateRow("one lock among 8, with Unlock", eight, pair, all...),
			b.rateRow("one lock among 8, held for 1 ms", eight, pairWithWork, all...),
			b.rateRow("lock, read, write, unlock", one, readAndWrite, all...),
			b.rateRow("the same with Update", one, update, all...),
			b.rateRow("Update of 64 records", oneClient(64), update, all...),
			b.rateRow("Update of one record by 8 clients", eight, update, all...),
		}},
		{title: "A fleet", note: securedNote, columns: columns, rows: []row{
			b.rateRow("1,024 sessions on 16 clients", shared(1024), pair, mutexes...),
			b.rateRow("4,096 sessions on 16 clients", shared(4096), pair, mutexes...),
			extra(b.rateRow("16,000 sessions on 16 clients", shared(16_000), pair, mutexes[0])),
			b.rateRow("1,024 clients", clients(1024), pair, mutexes...),
			b.rateRow("4,096 clients", clients(4096), pair, mutexes...),
		}},
		{title: "Members that are stopped 7/8 of the time", note: securedNote, columns: columns, rows: []row{
			b.rateRow("slow members under 1,024 clients", slowed, pair, secured(certificates, ours, mutexService(false))...),
		}},
		{title: "TLS on all ports, and ten users with passwords", columns: columns, rows: []row{
			b.rateRow("64 clients with passwords", clients(64), pair, secured(passwords, mutexes...)...),
		}},
		{title: "The four clients", note: securedNote, columns: columns, rows: []row{
			b.rateRow("languages, 64 locks in one client", inOneProcess, pair, languages...),
		}},
		{title: "Other ways to use fencelock", note: securedNote, columns: columns, rows: []row{
			b.rateRow("history, 1,024 sessions on 16 clients", shared(1024), pair, histories...),
			b.rateRow("queue of 8", queue(8), pair, queues...),
			b.rateRow("queue of 1,024", queue(1024), pair, queues...),
		}},
	}
}

// rateColumns returns the columns of a table of rateRows. The argument is the title of the result's column.
func rateColumns(result string) []any {
	return []any{"workload", "service", result, "fencelock against it", "processor time per pair", "in the servers", "in the clients",
		"allocations in the clients", "syncs of a member's log", "failed calls", "sessions lost", "other programs, of the machine"}
}

// sharedClients is the number of clients in the rows where sessions share clients.
const sharedClients = 16

// rateRow lets the services do the same work in turns. The first of them is fencelock.
func (b *bench) rateRow(name string, w workload, do step, services ...service) row {
	return row{name: name, measure: func(ctx context.Context, name string) {
		w := b.scaled(w)
		w.step = do

		subjects := append(b.selected(services...), b.besideOf(services[0])...)
		if !w.brief {
			b.discardMembers()
		}

		results := b.takeTurns(ctx, name, subjects, func(s service, round int) sample {
			return b.takeTurn(ctx, w, s, round)
		})

		for i, s := range subjects {
			if results[i] == nil {
				continue
			}

			sum := results[i].total()
			against := ""
			if i > 0 && results[0] != nil && subjects[0].name == services[0].name {
				against = ratios(results[0].rates(), results[i].rates())
			}
			allocations := thousands(int(sum.allocations / sum.pairs))
			if s.language != nil {
				allocations = "not counted"
			}
			syncs := "not counted"
			if sum.syncs > 0 {
				syncs = fmt.Sprintf("%.3f", sum.syncs/float64(sum.allPairs))
			}
			rate := median(results[i].rates())
			result := thousands(int(rate)) + "/s"
			if w.timed {
				result = fmt.Sprintf("%.2f ms", 1000/rate)
			}

			printRow(name, s.name, result, against,
				sum.perPair(sum.servers+sum.clients), sum.perPair(sum.servers), sum.perPair(sum.clients),
				allocations, syncs, sum.failures, sum.sessionsLost, sum.shareOfOthers())
		}
	}}
}

// takeTurns measures each subject once in each round. A subject that fails drops out, and its result is nil.
func (b *bench) takeTurns(ctx context.Context, row string, subjects []service,
	turn func(s service, round int) sample,
) []series {
	results := make([]series, len(subjects))
	for round, i := range interleave(b.rounds, len(subjects)) {
		if round > 0 && results[i] == nil {
			continue
		}
		if !b.attempt(ctx, row, subjects[i], func() { results[i] = append(results[i], turn(subjects[i], round)) }) {
			results[i] = nil
		}
	}
	return results
}

// interleave yields the round and the subject of each turn. Each round begins with a different subject.
func interleave(rounds, subjects int) iter.Seq2[int, int] {
	return func(yield func(round, subject int) bool) {
		for round := range rounds {
			for i := range subjects {
				if !yield(round, (round+i)%subjects) {
					return
				}
			}
		}
	}
}

// step is what a caller does repeatedly. Each counts as a pair of lock and unlock.
type step func(ctx context.Context, s session, name string) error

func pair(ctx context.Context, s session, name string) error {
	l, err := s.lock(ctx, name)
	if err != nil {
		return err
	}
	return l.Unlock(ctx)
}

// pairAsync does not wait for the release, if the service allows that.
func pairAsync(ctx context.Context, s session, name string) error {
	l, err := s.lock(ctx, name)
	if err != nil {
		return err
	}
	if async, ok := l.(interface{ UnlockAsync() }); ok {
		async.UnlockAsync()
		return nil
	}
	return l.Unlock(ctx)
}

// pairWithWork holds the lock for a millisecond. It sleeps, like a holder that is waiting for a database.
func pairWithWork(ctx context.Context, s session, name string) error {
	l, err := s.lock(ctx, name)
	if err != nil {
		return err
	}
	time.Sleep(time.Millisecond)
	return l.Unlock(ctx)
}

// readAndWrite reads and writes a record under its lock.
func readAndWrite(ctx context.Context, s session, name string) error {
	l, err := s.lock(ctx, name)
	if err != nil {
		return err
	}

	record := s.record(l, name)
	if _, err = record.Load(ctx); err == nil {
		err = record.Save(ctx, value())
	}
	return errors.Join(err, l.Unlock(ctx))
}

// update is like readAndWrite, but uses fencelock's Update, which only locks if it has to.
func update(ctx context.Context, s session, name string) error {
	if s.update == nil {
		return readAndWrite(ctx, s, name)
	}
	return s.update(ctx, name)
}

func value() []byte { return make([]byte, 100) }
