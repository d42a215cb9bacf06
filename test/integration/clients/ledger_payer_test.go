//go:build system

package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/test/require"
)

// payer drives a program in testdata/payers, which has the arguments of a worker, and these commands:
//
//	once ID SOURCE TARGET AMOUNT CALL      makes an update with a request ID, whose input is "TARGET AMOUNT"
//	update ID SOURCE TARGET AMOUNT CALL    makes one without
//
// The update's function reads both balances. If the source has too little, its result is declined-CALL. Otherwise it moves the
// amount, and its result is paid-CALL, which it also writes to the source's record paid/ID, as a receipt.
//
// The first time that the function has read the balances, the program answers "read", and waits for the line "continue". It ignores
// that line at any other time. Its last answer is "ok RESULT RUNS", "repeat RESULT RUNS", or a word for an error.
type payer struct {
	*ledgerTeller // for its proxies, and its list of faults

	// These fields describe the current call.
	order      *order
	call       *call
	released   bool // whether "continue" has been sent
	faultsThen int  // how many faults the payer had suffered when the call began
	underLocks *atomic.Bool
}

const updatePath = "/v1/update/"

// unit divides the amount of every order. The opening balances have half a unit more, so that the holders' small transfers, which
// are never declined, cannot overdraw an account.
const unit = 1_000_000

// work sends orders until ctx ends, and goes through the faults of the network again and again, from the given one.
func (p *payer) work(ctx context.Context, fault int) {
	for planned := true; ctx.Err() == nil; {
		// A shared order may be decided before this payer commits. So if the fault has missed, the next order is a new one.
		planned = p.payTwice(writeFaults[fault%len(writeFaults)], planned && rand.N(3) > 0)
		if planned {
			fault++
		}

		late := p.ledger.pickOrder((*order).answered)
		p.begin(late, rand.N(4) == 0)
		p.finish()
	}
}

// payTwice sends an order under a fault, and then a new one between the same accounts. If shared is true, the first is one that
// another payer is sending, if possible. It reports whether the fault has happened as planned.
func (p *payer) payTwice(f writeFault, shared bool) bool {
	l := p.ledger
	first := l.pickOrder(func(o *order) bool { return !o.answered() })
	if first == nil || !shared {
		accounts := rand.Perm(len(ledgerAccounts))
		first = l.newOrder(rand.N(4) > 0, ledgerAccounts[accounts[0]], ledgerAccounts[accounts[1]], (1+rand.N(120))*unit)
	}

	p.resetProxies()
	if f.refuseRest {
		p.injectIntoCommit(refuse, first, always)
	}
	hit := p.injectIntoCommit(f.fault, first, 1)
	p.pay(first)
	p.resetProxies()
	planned := hit.Load()

	p.begin(l.newOrder(true, first.target, first.source, (1+rand.N(120))*unit), false)
	if f.betweenReads && !(p.awaitRead() && p.deliver()) {
		planned = false
	}
	second := p.finish()

	if !p.deliver() || !planned || !second.answered() {
		return false
	}
	p.suffer(f.name)
	return true
}

// pay sends an order, and waits for the outcome.
func (p *payer) pay(o *order) *call {
	p.begin(o, false)
	return p.finish()
}

// settle sends an order with a request ID until it is answered.
func (p *payer) settle(o *order) {
	require.Eventually(p.t, testTimeout, time.Millisecond, p.name+" gets a result for "+o.id, func() bool { return p.pay(o).answered() })
}

// begin sends an order, or else its ID with another amount.
func (p *payer) begin(o *order, otherInput bool) {
	l := p.ledger
	p.order, p.call, p.released = o, &call{payer: p.name, otherInput: otherInput}, false
	l.update(func() {
		p.call.began = l.tick()
		o.calls = append(o.calls, p.call)
		p.faultsThen = len(p.suffered)
	})

	// This rule only looks at the commits. It is the latest, so it sees them all.
	underLocks := new(atomic.Bool)
	p.underLocks = underLocks
	p.inject(duplicateLater, updatePath+"commit", always, func(body []byte) bool {
		if p.commits(body, o) {
			underLocks.Store(p.holdsLocks(body))
		}
		return false
	})

	method, amount := "update", o.amount
	if o.once {
		method = "once"
	}
	if otherInput {
		amount += unit
	}
	p.send(method, o.id, o.source, o.target, strconv.Itoa(amount), strconv.Itoa(p.call.began))
}

// awaitRead waits for the first answer of a call, and reports whether the function has read the balances and is waiting.
func (p *payer) awaitRead() bool { return p.next() == balanceRead }

// release lets the function go on, now or when it has read the balances.
func (p *payer) release() {
	if !p.released {
		p.released = true
		p.send("continue")
	}
}

// finish waits for the outcome of the current call.
func (p *payer) finish() *call {
	p.release()
	for p.call.ended == 0 {
		p.next()
	}
	return p.call
}

// next waits for an answer, and records it if it is the call's last.
func (p *payer) next() outcome {
	p.t.Helper()
	got, text := p.expect(balanceRead, ok, repeated, reused, uncertain, refused, lost, unavailable)
	if got == balanceRead {
		return got
	}

	var result string
	var runs int
	if got == ok || got == repeated {
		require.Must(fmt.Sscan(text, &result, &runs))(p.t)
	}
	p.ledger.update(func() {
		c := p.call
		c.outcome, c.result, c.runs, c.underLocks, c.ended = got, result, runs, p.underLocks.Load(), p.ledger.tick()
		if got == ok {
			p.survived = p.faultsThen
		}
	})
	return got
}

// injectIntoCommit applies a fault to the next count attempts to commit an order. The result becomes true with the first.
func (p *payer) injectIntoCommit(f fault, o *order, count int64) *atomic.Bool {
	return p.inject(f, updatePath+"commit", count, func(body []byte) bool { return p.commits(body, o) })
}

// commits reports whether a request's body is a commit of an order. Every commit has the ID in its receipt or as its request ID.
func (p *payer) commits(body []byte, o *order) bool {
	return bytes.Contains(body, []byte(o.id)) && (!p.grpc || writes(body))
}

// holdsLocks reports whether a commit was sent with the locks held.
func (p *payer) holdsLocks(body []byte) bool {
	if !p.grpc {
		return bytes.Contains(body, []byte(`"sequencer"`))
	}
	var txn pb.TxnRequest
	return proto.Unmarshal(body[5:], &txn) == nil && comparesClaim(&txn)
}

// comparesClaim reports whether a transaction, or a nested one, requires that a claim on an account has a certain token.
func comparesClaim(txn *pb.TxnRequest) bool {
	isClaim := func(c *pb.Compare) bool {
		lock, inQueue := ledgerSpace.LockOf(string(c.GetKey()))
		return inQueue && strings.HasPrefix(lock, "accounts/") && c.GetResult() == pb.Compare_EQUAL && c.GetCreateRevision() > 0
	}
	nested := func(op *pb.RequestOp) bool { return comparesClaim(op.GetRequestTxn()) }
	return slices.ContainsFunc(txn.GetCompare(), isClaim) || slices.ContainsFunc(txn.GetSuccess(), nested)
}

// newOrder adds an order to the book. Its ID has the form of a UUID.
func (l *ledger) newOrder(once bool, source, target string, amount int) *order {
	id := fmt.Sprintf("%08x-%04x-%04x-%04x-%012x", rand.Uint32(), rand.N(1<<16), rand.N(1<<16), rand.N(1<<16), rand.Int64N(1<<48))
	o := &order{id: id, once: once, source: source, target: target, amount: amount}
	l.update(func() { l.orders = append(l.orders, o) })
	return o
}

// pickOrder returns a random order that has a request ID and fits, or nil. It calls fits with l.mu held.
func (l *ledger) pickOrder(fits func(*order) bool) *order {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, i := range rand.Perm(len(l.orders)) {
		if o := l.orders[i]; o.once && fits(o) {
			return o
		}
	}
	return nil
}

// tick advances the ledger's clock. The caller must hold l.mu.
func (l *ledger) tick() int {
	l.clock++
	return l.clock
}
