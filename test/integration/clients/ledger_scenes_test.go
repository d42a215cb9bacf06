//go:build system

package main

import (
	"cmp"
	"slices"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/fencelock/fencelock/internal/test/require"
)

// A scene brings about one order of events for a payer, while nobody else uses the accounts. The other payer has another language.
// A busy machine can upset any plan, so a scene only reports whether it went as planned, and is played until it does. It is the
// book that judges the answers, those of the upset scenes too.
type scene struct {
	name string
	play func(l *ledger, p, other *payer) (planned bool)
}

var scenes = []scene{
	{"pays without the locks", (*ledger).payAlone},
	{"pays under the locks, after a holder's commit", (*ledger).payAfterCommit},
	{"pays under the locks, having waited for a holder", (*ledger).payBehindHolder},
	{"has its decline repeated when the money is there", (*ledger).declineAndFund},
	{"has its payment overtaken by a decline", (*ledger).overtakeWithDecline},
}

// playScenes plays each scene for each payer, and then has all payers send the same requests at once.
func (l *ledger) playScenes(t *testing.T, scenes []scene) {
	play := func(name string, scene func() bool) {
		require.Eventually(t, testTimeout, time.Millisecond, name, func() bool {
			for _, lt := range l.everybody() {
				lt.resetProxies()
			}
			l.awaitReleases(t)
			planned := scene()
			for _, lt := range l.everybody() {
				lt.deliver()
			}
			if !planned { // it may be the product's fault, which the book can name
				t.Log(name, "did not go as planned")
				l.check(t)
			}
			return planned
		})
	}

	for _, s := range scenes {
		for i, p := range l.payers {
			play(p.name+" "+s.name, func() bool { return s.play(l, p, l.payers[(i+1)%len(l.payers)]) })
		}
	}
	play("all payers race to pay", func() bool { return l.race(l.smallOrder()) })
	play("all payers race to decline", func() bool { return l.race(l.newOrder(true, ledgerAccounts[0], ledgerAccounts[1], ledgerTotal)) })
}

func (l *ledger) payAlone(p, _ *payer) bool {
	c := p.pay(l.smallOrder())
	return c.outcome == ok && isPaid(c.result) && !c.underLocks
}

// payAfterCommit lets a holder come and go between the payer's reads and its commit.
func (l *ledger) payAfterCommit(p, _ *payer) bool {
	o, holder := l.smallOrder(), l.nextHolder()
	p.begin(o, false)
	planned := p.awaitRead() && l.unclaimed(o) && holder.lock(o.source, o.target) && holder.transfer(o.source, o.target, func() {}) == ok
	holder.unlock()

	c := p.finish()
	return planned && c.outcome == ok && c.underLocks
}

// payBehindHolder lets the payer commit while a holder is between its two reads.
func (l *ledger) payBehindHolder(p, _ *payer) bool {
	o, holder := l.smallOrder(), l.nextHolder()
	p.begin(o, false)
	queued := false
	planned := p.awaitRead() && l.unclaimed(o) && holder.lock(o.source, o.target) && holder.transfer(o.source, o.target, func() {
		p.release()
		queued = p.reaches(func() bool { return l.claims(min(o.source, o.target)) > 1 })
	}) == ok
	holder.unlock()

	c := p.finish()
	return planned && queued && c.outcome == ok && c.underLocks
}

// declineAndFund sends a declined request again after an update without an ID has brought in the missing money.
func (l *ledger) declineAndFund(p, other *payer) bool {
	poor, rich := l.extremes()
	o := l.newOrder(true, poor, rich, (l.balance(poor)/unit+1)*unit)
	first := p.pay(o)
	if first.outcome != ok || isPaid(first.result) || !isPaid(p.pay(l.newOrder(false, rich, poor, unit)).result) {
		return false
	}

	planned := p.deliver() && p.pay(o).outcome == repeated && other.pay(o).outcome == repeated
	p.begin(o, true)
	return p.finish().outcome == reused && planned
}

// overtakeWithDecline holds up the commit of a payment. Meanwhile the money leaves, the other payer declines the same request, and
// the money comes back. So the commit finds the balances as it has read them.
func (l *ledger) overtakeWithDecline(p, other *payer) bool {
	poor, rich := l.extremes()
	o := l.newOrder(true, rich, poor, l.balance(rich)/unit*unit)
	hit := p.injectIntoCommit(hang, o, always)
	p.begin(o, false)
	planned := p.awaitRead()
	p.release()

	planned = planned && p.reaches(hit.Load) && l.unclaimed(o) &&
		isPaid(other.pay(l.newOrder(true, rich, poor, unit)).result) &&
		other.pay(o).outcome == ok &&
		isPaid(other.pay(l.newOrder(true, poor, rich, unit)).result) &&
		p.deliver()
	p.resetProxies()
	return p.finish().outcome == repeated && planned
}

// overtakePaused stops a payer while its commit under the locks is on its way. That arrives after the locks have expired, and the
// other payer has carried out the same request.
func (l *ledger) overtakePaused(p, other *payer) bool {
	if p.name == plainHTTP { // its sessions last for a minute
		return true
	}

	o := l.smallOrder()
	hit := p.inject(hang, updatePath+"commit", always, func(body []byte) bool { return p.commits(body, o) && p.holdsLocks(body) })
	p.begin(o, false)
	planned := p.awaitRead() && l.unclaimed(o) && other.pay(l.newOrder(true, o.source, o.target, unit)).outcome == ok
	p.release()

	if planned = planned && p.reaches(hit.Load); planned {
		p.pause()
		planned = other.pay(o).outcome == ok && p.deliver()
		p.signal(syscall.SIGCONT)
	}
	p.resetProxies()
	p.finish()
	return planned
}

// race has every payer read the balances for the same request before any of them commits.
func (l *ledger) race(o *order) bool {
	planned := true
	for _, p := range l.payers {
		p.begin(o, false)
		if planned = p.awaitRead() && l.unclaimed(o); !planned {
			p.finish()
			break
		}
	}

	racing := slices.DeleteFunc(slices.Clone(l.payers), func(p *payer) bool { return p.order != o })
	for _, p := range racing {
		p.release()
	}
	for _, p := range racing {
		planned = p.finish().answered() && planned
	}
	return planned
}

// reaches waits for a condition, and reports false if the payer's call ends first.
func (p *payer) reaches(holds func() bool) bool {
	require.Eventually(p.t, testTimeout, time.Millisecond, p.name+" goes on or gives up", func() bool {
		return holds() || len(p.answers) > 0
	})
	return len(p.answers) == 0
}

// awaitReleases waits until no account is locked, because a client may release its locks after its call has returned.
func (l *ledger) awaitReleases(t *testing.T) {
	require.Eventually(t, testTimeout, time.Millisecond, "the locks are free", func() bool {
		return !slices.ContainsFunc(l.get(t, ledgerSpace.Locks("")).Kvs, func(kv *mvccpb.KeyValue) bool {
			_, isClaim := ledgerSpace.LockOf(string(kv.Key))
			return isClaim
		})
	})
}

// nextHolder returns the tellers in turn.
func (l *ledger) nextHolder() *ledgerTeller { return l.tellers[len(l.payments)%len(l.tellers)] }

// unclaimed reports whether nobody holds or wants the locks of an order.
func (l *ledger) unclaimed(o *order) bool { return l.claims(o.source)+l.claims(o.target) == 0 }

// smallOrder returns a new order that will be paid.
func (l *ledger) smallOrder() *order {
	poor, rich := l.extremes()
	return l.newOrder(true, rich, poor, unit)
}

// extremes returns the accounts with the least and with the most money.
func (l *ledger) extremes() (poor, rich string) {
	balances := l.read(l.t).balances()
	sorted := slices.SortedFunc(slices.Values(ledgerAccounts), func(a, b string) int { return cmp.Compare(balances[a], balances[b]) })
	return sorted[0], sorted[len(sorted)-1]
}

func (l *ledger) balance(account string) int { return l.read(l.t).balances()[account] }
