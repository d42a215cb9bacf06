package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/client/hold"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// scenes returns everything that the survey measures. A scene's own lock, if it has one, is ${PREFIX}all.
func scenes() []scene {
	all := []*language{golang, python, javaScript, java}
	notJava := all[:3] // which has no shared locks, semaphores or jobs
	sizes := func(small, large int) [2]int { return [2]int{small, large} }

	return []scene{
		{name: "N callers", sizes: sizes(6, 64), probes: slices.Concat(
			calls{work: "pair", crowd: true}.in("a lock each", all...),
			calls{work: "pair", crowd: true, clients: 8, oneLock: true}.in("one contended lock", all...),
			calls{work: "locks", crowd: true}.in("transfer with locks", all...),
			calls{work: "update", crowd: true}.in("transfer by update", all...),
			calls{work: "once", crowd: true}.in("transfer with a request ID", all...),
			calls{work: "update", crowd: true, clients: 8, oneLock: true}.in("update of one record", all...),
			calls{work: "job", crowd: true}.in("a job each", notJava...),
			calls{work: "elect", crowd: true, clients: 8, oneLock: true}.in("a term as the leader", golang),
		)},
		{name: "N waiters", sizes: sizes(100, 1000), probes: slices.Concat(
			calls{work: "permit:10", crowd: true, clients: 8, oneLock: true}.in("one of 10 permits", golang),
			calls{work: "permit:100", crowd: true, clients: 8, oneLock: true}.in("one of 100 permits", golang),
		)},
		{name: "N waiters over HTTP", sizes: sizes(20, 200),
			probes: calls{work: "permit:10", crowd: true, clients: 8, oneLock: true}.in("one of 10 permits", python, javaScript)},
		{name: "N readers behind a writer", sizes: sizes(20, 200), prepare: keepWriting,
			probes: calls{work: "shared", crowd: true, clients: 8, oneLock: true}.in("shared lock", notJava...)},
		{name: "beside N readers", sizes: sizes(10, 1000), prepare: holdShared, probes: append(
			calls{work: "shared", oneLock: true, least: 30}.in("shared lock", notJava...),
			command("lock --shared ${PREFIX}all -- true"),
			commandAs(userName(0), "inspect ${PREFIX}all", 2, true),
			page("/console/lock?name=${PREFIX}all", true),
		)},
		{name: "beside N of 1,000 permits", sizes: sizes(10, 900), prepare: holdPermits, probes: append(
			calls{work: "permit:1000", oneLock: true, least: 30}.in("a free permit", notJava...),
			command("lock --limit 1000 ${PREFIX}all -- true"),
		)},
		{name: "a pool of N with one free", sizes: sizes(10, 100), prepare: holdPool,
			probes: calls{work: "pool:$N", oneLock: true, least: 30, linear: true}.in("any lock", golang)},
		{name: "N partitions", sizes: sizes(16, 1024),
			probes: calls{work: "partition:$N", least: 1, linear: true}.in("take all", golang)},
		{name: "a value of N bytes", sizes: sizes(100, 100_000),
			probes: calls{work: "put:$N", least: 30, linear: true}.in("lock, get and put", all...)},

		{name: "a lock with N records", sizes: sizes(100, 20_000), prepare: putRecords, probes: slices.Concat(
			calls{work: "get:20", oneLock: true, least: 10}.in("lock and 20 gets", all...),
			calls{work: "update", oneLock: true}.in("update", all...),
			calls{work: "peek", oneLock: true}.in("peek", all...),
			calls{work: "peekAll", least: 1, linear: true}.in("peekAll", all...),
			calls{work: "scan", oneLock: true, least: 1, linear: true}.in("scan", golang),
			[]probe{
				command("kv get ${PREFIX}all k --peek"),
				command("kv put ${PREFIX}held k 1 --sequencer $SEQUENCER"),
				bulkCommand("kv list ${PREFIX}all --peek"),
				bulkCommand("kv list ${PREFIX}all --peek -o json"),
				bulkCommand("kv list ${PREFIX}all --peek -o yaml"),
				page("/console/lock?name=${PREFIX}all", false),
				adminCommand("store purge ${PREFIX}all --yes"),
			},
		)},
		{name: "N accounts", sizes: sizes(1000, 20_000), prepare: openAccounts, bulky: true, probes: append(
			calls{work: "peekAll", least: 1, linear: true}.in("peekAll", all...),
			bulkCommand("kv list ${PREFIX} --peek -o json"),
			command("locks ${PREFIX}"),
			command("jobs ${PREFIX}"),
			adminCommand("store usage"),
			moving("snapshot save $DIR/move.db"),
			moving("snapshot restore $DIR/move.db --data-dir $DIR/restored"),
			moving("store purge --prefix ${PREFIX} --yes"),
		)},
		{name: "a file of N records", sizes: sizes(1000, 50_000), prepare: writeExport, bulky: true, probes: []probe{
			bulkCommand("kv import $DIR/accounts.json"),
			bulkCommand("kv import ${PREFIX}all $DIR/records.json"),
		}},

		{name: "N held locks", sizes: sizes(100, 50_000), prepare: holdLocks, bulky: true, probes: append(
			calls{work: "list", least: 1, linear: true}.in("list", golang),
			bulkCommand("locks ${PREFIX}"),
			bulkCommand("locks ${PREFIX} -o json"),
			bulkCommand("locks ${PREFIX} -o yaml"),
			bulkCommand("history ${PREFIX} --limit $N -o json"),
			command("history"),
			command("history ${PREFIX}0"),
			command("inspect ${PREFIX}0"),
			command("status"),
			page("/console", true),
			page("/console/lock?name=${PREFIX}0", false),
			page("/console/history", false),
			page("/console/cluster", false),
			command("lock ${PREFIX}free -- true"),
			command("once ${PREFIX}job$NEW --every 1h --trust-exit-code -- true"),
			command("acquire ${PREFIX}hold$NEW --ttl 1h --reason survey"),
		)},
		{name: "N past locks", sizes: sizes(100, 10_000), prepare: lockAndUnlock, bulky: true, probes: []probe{
			command("history"),
			command("history --event broken"),
			bulkCommand("history --limit $N"),
			page("/console/history", false),
		}},
		{name: "N locks with a session each", sizes: sizes(100, 2000), prepare: holdApart, bulky: true, probes: []probe{
			bulkCommand("locks ${PREFIX}"),
			page("/console", true),
		}},
		{name: "N jobs", sizes: sizes(100, 10_000), prepare: runJobs, bulky: true, probes: []probe{
			bulkCommand("jobs ${PREFIX}"),
			page("/console/jobs", true),
		}},
		{name: "N users", sizes: sizes(10, 100), prepare: writeUsers, bulky: true, probes: []probe{
			adminCommand("auth apply $DIR/users.yaml"),
			adminCommand("auth apply $DIR/unchanged.yaml"),
			adminCommand("auth list"),
			commandAs(admin.Root, "auth grant another$NEW --prefix another/ --no-password", 1, false),
		}},

		{name: "N fenced writes", sizes: sizes(50, 500), probes: fenceProbes(false)},
		{name: "a fenced statement with N rows", sizes: sizes(1000, 10_000), probes: fenceProbes(true)},
	}
}

// moving is adminCommand for a step of docs/operations/move-prefix.md.
func moving(words string) probe {
	p := adminCommand(words)
	p.name = "moving a prefix, " + p.name
	return p
}

// fenceProbes returns a probe for each row of the command fences that has a store of its own, and is or is not a bulk statement.
func fenceProbes(bulk bool) (all []probe) {
	for i, row := range fenceRows(0) {
		if strings.Contains(row.name, "bulk") != bulk || strings.Contains(row.name, "key-value") {
			continue
		}
		times := func(n int) int { return n }
		if bulk {
			times = func(int) int { return 1 }
		}
		all = append(all, fenceProbe(row.name, func(n int) fencedWrite { return fenceRows(n)[i].start }, times))
	}
	return all
}

// fill calls f for each number below n, in several goroutines.
func fill(n int, f func(i int)) {
	const workers = 50
	check(each(workers, func(worker int) {
		for i := worker; i < n; i += workers {
			f(i)
		}
	}))
}

// name returns the name of the site's ith lock.
func (s *site) name(i int) string { return fmt.Sprint(s.prefix, i) }

// keepWriting takes the exclusive lock again and again, so that the readers have to queue. Its own cost is small beside theirs.
func keepWriting(s *site) {
	c := s.connect()
	ctx, stop := context.WithCancel(s.ctx)
	var writer sync.WaitGroup
	writer.Go(func() {
		for ctx.Err() == nil {
			_ = c.Do(ctx, s.prefix+"all", func(ctx context.Context, _ *client.Lock) error {
				return try(func() { sleep(ctx, 100*time.Millisecond) })
			})
		}
	})
	s.scratch.cleanup(writer.Wait)
	s.scratch.cleanup(stop)
}

// awaitQuiet waits up to a minute until the holders have set up their watches, which they do gradually.
func (s *site) awaitQuiet() {
	for range 60 {
		if s.meter(func() { sleep(s.ctx, time.Second) }).requests < 10 {
			return
		}
	}
}

func holdShared(s *site) {
	c := s.connect()
	fill(s.n, func(int) { must(c.AcquireShared(s.ctx, s.prefix+"all", client.Options{})) })
	s.awaitQuiet()
}

func holdPermits(s *site) {
	semaphore := s.connect().Semaphore(s.prefix+"all", 1000)
	fill(s.n, func(int) { must(semaphore.Acquire(s.ctx, client.Options{})) })
	s.awaitQuiet()
}

func holdPool(s *site) {
	c := s.connect()
	fill(s.n-1, func(i int) { must(c.Lock(s.ctx, fmt.Sprint(s.prefix, "all/", i))) })
}

// holdLocks stores copies of a real claim, which is much faster than taking and watching so many locks. It waits until they
// are in the history.
func holdLocks(s *site) {
	c := s.connect()
	space := must(keys.NewSpace(""))
	model := must(c.Lock(s.ctx, s.prefix+"model"))
	claim := must(c.Etcd().Get(s.ctx, space.Queue(model.Name()), clientv3.WithPrefix())).Kvs[0].Value
	check(model.Unlock(s.ctx))

	root := s.members.dialRoot()
	s.scratch.cleanup(func() { root.Close() })
	var lease clientv3.LeaseID
	var puts []clientv3.Op
	for i := range s.n {
		if i%500 == 0 { // the size of a client's largest sessions
			lease = must(root.Grant(s.ctx, 3600)).ID
		}
		puts = append(puts, clientv3.OpPut(space.Claim(s.name(i), int64(lease), 1), string(claim), clientv3.WithLease(lease)))
	}
	for batch := range slices.Chunk(puts, 50) {
		must(root.Txn(s.ctx).Then(batch...).Commit())
	}

	ctx, cancel := context.WithTimeout(s.ctx, probeTimeout)
	defer cancel()
	for len(must(history.Read(ctx, c, history.Query{Name: s.name(s.n - 1), Limit: 1})).Events) == 0 {
		sleep(ctx, time.Second)
	}
}

func lockAndUnlock(s *site) {
	c := s.connect()
	fill(s.n, func(i int) { check(must(c.Lock(s.ctx, s.name(i))).Unlock(s.ctx)) })
}

func holdApart(s *site) {
	c := s.connect()
	fill(s.n, func(i int) {
		must(hold.Acquire(s.ctx, c, hold.Request{Name: s.name(i), TTL: time.Hour, Reason: "survey"}))
	})
}

func runJobs(s *site) {
	c := s.connect()
	nothing := func(context.Context, *client.Lock, time.Time) error { return nil }
	fill(s.n, func(i int) { must(recipe.Once(s.ctx, c, recipe.Job{Name: s.name(i), Tick: jobTick}, nothing)) })
}

// surveyValue is the value of the records that the scenes store.
var surveyValue = strings.Repeat("1", 100)

// putRecords stores the record k and N others behind one lock. It also holds another lock.
func putRecords(s *site) {
	const batch = 100
	c := s.connect()
	for first := 0; first < s.n; first += batch {
		check(c.Update(s.ctx, s.prefix+"all", func(_ context.Context, tx kv.Tx) error {
			return try(func() {
				for i := range batch {
					check(tx.Put(strconv.Itoa(first+i), []byte(surveyValue)))
				}
			})
		}))
	}
	check(c.Update(s.ctx, s.prefix+"all", func(_ context.Context, tx kv.Tx) error { return tx.Put("k", []byte(surveyValue)) }))
	s.sequencer = must(c.Lock(s.ctx, s.prefix+"held")).Sequencer().String()
}

// openAccounts stores one record behind each of N locks.
func openAccounts(s *site) {
	const batch = 20
	c := s.connect()
	fill(s.n/batch, func(i int) {
		var accounts []string
		for j := range batch {
			accounts = append(accounts, s.name(i*batch+j))
		}
		check(c.UpdateAll(s.ctx, accounts, func(_ context.Context, txs kv.Txs) error {
			return try(func() {
				for _, account := range accounts {
					check(txs.Of(account).Put("balance", []byte(surveyValue)))
				}
			})
		}))
	})
}

// writeExport writes two inputs for "kv import": one with a lock for each record, and one for a single lock.
func writeExport(s *site) {
	var accounts, records []byte
	for i := range s.n {
		accounts = fmt.Appendf(accounts, `{"lock": %q, "key": "balance", "value": %q, "encoding": "utf-8"}`+"\n", s.name(i), surveyValue)
		records = fmt.Appendf(records, `{"key": "%d", "value": %q, "encoding": "utf-8"}`+"\n", i, surveyValue)
	}
	check(os.WriteFile(s.expand("$DIR/accounts.json"), accounts, 0o600))
	check(os.WriteFile(s.expand("$DIR/records.json"), records, 0o600))
}

// writeUsers writes the same input for "auth apply" under two names.
func writeUsers(s *site) {
	text := []byte("users:\n")
	for i := range s.n {
		text = fmt.Appendf(text, "  - {name: team%d-of-%d, prefixes: [%s/]}\n", i, s.n, s.name(i))
	}
	check(os.WriteFile(s.expand("$DIR/users.yaml"), text, 0o600))
	check(os.WriteFile(s.expand("$DIR/unchanged.yaml"), text, 0o600))
}
