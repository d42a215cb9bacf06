//go:build system

package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/fencelock/fencelock/internal/test/require"
)

// ledgerTeller drives a program in testdata/ledger, which has the arguments of a worker, and these commands:
//
//	lock ACCOUNT ACCOUNT           takes both locks
//	commit SOURCE TARGET AMOUNT    moves the amount, and adds the record sent/AMOUNT = TARGET to the source
//	put SOURCE TARGET AMOUNT       moves the amount with two puts, the source's first
//	unlock                         releases both locks
//
// A transfer reads the source's balance, and then the target's. After each read, the program answers "read BALANCE", and
// waits for another line. Any answer but "read", "ok", "undecided" and "refused" means that it no longer holds the locks.
type ledgerTeller struct {
	*worker
	language
	ledger  *ledger
	proxies []*proxy // one for each member

	holds   int // how often it has taken locks
	holding bool

	// These fields are guarded by ledger.mu.
	suffered []string // the names of the faults that have happened to it
	survived int      // how many of them came before a transfer that has succeeded
}

const (
	balanceRead outcome = "read"
	undecided   outcome = "undecided" // the write may have been applied, and the teller keeps its locks
	refused     outcome = "refused"   // Go's client has ruled out a write whose attempts were lost or refused, and keeps its locks
	unapplied   outcome = "unapplied" // not an answer: the test knows that the write must not be applied
)

// ledgerTTL is in seconds. It is so short that a busy machine can fail any step, so tellers try until a fault has happened as planned.
const ledgerTTL = 3

// writeFault is what the network does to the write of the first transfer, out of two under the same locks.
type writeFault struct {
	name         string
	fault        fault // of the first attempt
	refuseRest   bool  // whether the other attempts are refused, so that the transfer fails
	betweenReads bool  // whether a kept request arrives between the reads of the second transfer, instead of after its write
}

var writeFaults = []writeFault{
	{name: "a duplicate at once", fault: duplicate},
	{name: "a duplicate between two reads", fault: duplicateLater, betweenReads: true},
	{name: "a duplicate after a later write", fault: duplicateLater},
	{name: "a lost answer", fault: loseAnswer},
	{name: "a request that is held until after a later write", fault: hang},
	{name: "a failed write that arrives between two reads", fault: loseRequest, refuseRest: true, betweenReads: true},
}

const longPause = "a pause beyond the TTL"

const commitPath = "/v1/commit"

// startTeller starts a program behind its own proxies, as the user ann.
func (l *ledger) startTeller(lang language) *ledgerTeller {
	l.t.Helper()
	lt := &ledgerTeller{language: lang, ledger: l}

	var endpoints []string
	for _, target := range l.targets(lang) {
		p := require.Must(startTLSProxy(target, lang.grpc, l.tls))(l.t)
		l.t.Cleanup(p.close)
		lt.proxies = append(lt.proxies, p)
		endpoints = append(endpoints, p.server.URL)
	}

	lt.worker = startWorker(l.t, lang, settings{ttl: ledgerTTL}, endpoints, append(l.login("ann"), "FENCELOCK_BIN="+l.binary)...)
	l.t.Cleanup(func() { signalTree(lt.process.Pid, syscall.SIGKILL) })
	return lt
}

// targets returns the URLs at which the members serve a language.
func (l *ledger) targets(lang language) (urls []string) {
	if !lang.grpc {
		return l.cluster.HTTP
	}
	for _, endpoint := range l.cluster.Endpoints {
		urls = append(urls, "https://"+endpoint)
	}
	return urls
}

// runTest runs work as a subtest, so that it can fail in a goroutine of its own.
func (lt *ledgerTeller) runTest(parent *testing.T, work func()) {
	parent.Run(lt.name, func(t *testing.T) {
		lt.t = t
		defer func() { lt.t = parent }()
		work()
	})
}

// work transfers money until ctx ends. The teller is paused once, and goes through the faults of the network again and again.
func (lt *ledgerTeller) work(ctx context.Context) {
	paused, faults := false, 0
	for ctx.Err() == nil {
		lt.resetProxies()
		order := rand.Perm(len(busyAccounts))
		a, b := busyAccounts[order[0]], busyAccounts[order[1]]

		if !paused && lt.ledger.pauses.TryAcquire(1) {
			paused = lt.transferWithPause(a, b)
			lt.ledger.pauses.Release(1)
		} else if lt.transferTwice(a, b, writeFaults[faults%len(writeFaults)]) {
			faults++
		}
		lt.unlock()
	}
}

// transferTwice moves money from a to b under a fault, and then some back. It reports whether the fault has happened as planned.
func (lt *ledgerTeller) transferTwice(a, b string, f writeFault) bool {
	if !lt.lock(a, b) {
		return false
	}

	if f.refuseRest {
		lt.injectIntoWrite(refuse, b, always)
	}
	hit := lt.injectIntoWrite(f.fault, b, 1)
	first := lt.transfer(a, b, func() {})
	lt.resetProxies()
	planned := hit.Load() && first == ok
	if f.refuseRest {
		planned = hit.Load() && (first == undecided || first == uncertain || first == refused)
	}

	// The libraries keep their locks after an unknown outcome, but a script has to take them again.
	if !lt.holding && !lt.lock(a, b) {
		return false
	}
	second := lt.transfer(b, a, func() {
		if f.betweenReads && !lt.deliver() {
			planned = false
		}
	})

	if !lt.deliver() || !planned || second != ok {
		return false
	}
	lt.suffer(f.name)
	return true
}

// transferWithPause stops the teller while the write that credits the target is on its way. The write arrives, and the
// teller continues, only after another teller has changed that account. It reports whether all of that has happened.
func (lt *ledgerTeller) transferWithPause(source, target string) bool {
	if !lt.lock(source, target) {
		return false
	}

	hit := lt.injectIntoWrite(hang, target, always)
	p, writing := lt.begin(source, target, func() {})
	if !writing {
		return false
	}
	require.Eventually(lt.t, testTimeout, time.Millisecond, "the teller writes or gives up", func() bool {
		return hit.Load() || len(lt.answers) > 0
	})
	if len(lt.answers) > 0 {
		lt.finish(p)
		return false
	}

	signalTree(lt.process.Pid, syscall.SIGSTOP)
	lt.ledger.await(lt.t, "another teller changes "+target, func() bool { return lt.ledger.changedAfter(p, target) })
	delivered := lt.deliver()
	lt.resetProxies()
	signalTree(lt.process.Pid, syscall.SIGCONT)

	if lt.finish(p) == ok {
		lt.t.Errorf("got a success for %+v, whose teller was overtaken", *p)
	}
	lt.ledger.update(func() { p.outcome, p.paused = unapplied, true })
	if delivered {
		lt.suffer(longPause)
	}
	return delivered
}

func (lt *ledgerTeller) lock(a, b string) bool {
	lt.send("lock", a, b)
	lt.answer(ok)
	lt.holds++
	return lt.holding
}

func (lt *ledgerTeller) unlock() {
	if lt.holding {
		lt.send("unlock")
		lt.answer(ok)
		lt.holding = false
	}
}

// transfer makes a transfer under the locks that the teller holds.
func (lt *ledgerTeller) transfer(source, target string, betweenReads func()) outcome {
	p, writing := lt.begin(source, target, betweenReads)
	if !writing {
		return unapplied
	}
	return lt.finish(p)
}

// begin takes the teller through the reads of a transfer, and reports whether it has gone on to write.
func (lt *ledgerTeller) begin(source, target string, betweenReads func()) (p *payment, writing bool) {
	l := lt.ledger
	p = &payment{teller: lt.name, hold: lt.holds, source: source, target: target, outcome: unapplied}
	l.update(func() {
		l.payments = append(l.payments, p)
		p.amount = len(l.payments)
		p.faultsBefore = len(lt.suffered)
	})

	lt.send(l.method, source, target, strconv.Itoa(p.amount))
	for i := range 2 {
		got, text := lt.answer(balanceRead, undecided)
		if got != balanceRead {
			return p, false
		}
		balance := require.Must(strconv.Atoi(text))(lt.t)
		l.update(func() { p.read = append(p.read, balance) })

		if i == 0 {
			betweenReads()
		}
		lt.send("continue")
	}
	return p, true
}

// finish waits for the outcome of a write, and records it.
func (lt *ledgerTeller) finish(p *payment) outcome {
	got, _ := lt.answer(ok, undecided, refused)
	lt.ledger.update(func() {
		p.outcome = got
		if got == ok {
			lt.survived = p.faultsBefore
		}
	})
	return got
}

// answer waits for one of the given answers, or for one that ends the hold.
func (lt *ledgerTeller) answer(want ...outcome) (got outcome, text string) {
	lt.t.Helper()
	got, text = lt.expect(append(want, lost, uncertain, unavailable)...)
	lt.holding = slices.Contains(want, got)
	return got, text
}

func (lt *ledgerTeller) suffer(fault string) {
	lt.ledger.update(func() { lt.suffered = append(lt.suffered, fault) })
}

// resetProxies removes the injected faults. The next delivery still repeats every acquisition, write and release.
func (lt *ledgerTeller) resetProxies() {
	rules := []rule{{Path: "/v1/locks/"}, {Path: commitPath}, {Path: updatePath}, {Path: txnPath, only: writes}}
	for _, p := range lt.proxies {
		p.heal()
		for _, r := range rules {
			r.Fault = duplicateLater
			require.NoError(lt.t, p.add(r))
		}
	}
}

// injectIntoWrite applies a fault to the next count attempts to credit an account, whichever members they are sent to.
// The result becomes true with the first.
func (lt *ledgerTeller) injectIntoWrite(f fault, account string, count int64) *atomic.Bool {
	credits := func([]byte) bool { return true }
	switch {
	case lt.grpc:
		key := ledgerSpace.Record(account, "balance")
		credits = func(body []byte) bool { return writes(body) && bytes.Contains(body, []byte(key)) }
	case lt.ledger.method == "put":
		credits = func(body []byte) bool { return bytes.Contains(body, []byte(account+"#")) }
	}
	return lt.inject(f, commitPath, count, credits)
}

// inject is like injectIntoWrite, for the requests whose bodies match. Over gRPC, the path is always that of a transaction.
func (lt *ledgerTeller) inject(f fault, path string, count int64, matches func(body []byte) bool) *atomic.Bool {
	var hit atomic.Bool
	var attempts atomic.Int64
	only := func(body []byte) bool {
		if !matches(body) {
			return false
		}
		hit.Store(true)
		return count == always || attempts.Add(1) <= count
	}

	// A refusal has to look final. Otherwise the clients would keep trying until their timeouts.
	r := rule{Fault: f, Path: path, Status: http.StatusForbidden, Problem: "denied", only: only}
	if lt.grpc {
		refusal := http.Header{"Content-Type": {"application/grpc"}, "Grpc-Status": {strconv.Itoa(int(codes.FailedPrecondition))}}
		r = rule{Fault: f, Path: txnPath, Status: http.StatusOK, header: refusal, only: only}
	}

	for _, p := range lt.proxies {
		require.NoError(lt.t, p.add(r))
	}
	return &hit
}

// deliver sends the members the requests that the proxies have kept. It reports whether there were any, and all were
// answered, which they are not if a member is down.
func (lt *ledgerTeller) deliver() bool {
	answers, complete := 0, true
	for _, p := range lt.proxies {
		statuses, err := p.deliver()
		answers += len(statuses)
		complete = complete && err == nil
	}
	return answers > 0 && complete
}

// signalTree signals a process and its descendants, which "fencelock lock" puts into other process groups. It continues
// children before their parents, so that no parent finds its child stopped.
func signalTree(pid int, sig syscall.Signal) {
	_ = syscall.Kill(pid, syscall.SIGSTOP) // any of the processes may have just ended

	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, file := range threads {
		children, _ := os.ReadFile(file)
		for field := range strings.FieldsSeq(string(children)) {
			if child, err := strconv.Atoi(field); err == nil {
				signalTree(child, sig)
			}
		}
	}
	_ = syscall.Kill(pid, sig)
}
