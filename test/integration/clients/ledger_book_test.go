//go:build system

package main

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/objection"
)

// book is what the payers were asked, what they answered, and what the store held meanwhile. The last listing is made after
// every call has ended.
type book struct {
	orders   []*order
	listings []listing
}

// order is a request to move money. It is declined if the source has too little.
type order struct {
	id             string
	once           bool // whether id is sent as a request ID; if not, the order is a plain update, and has only one call
	source, target string
	amount         int
	calls          []*call
}

// call is one attempt of one payer to have an order carried out.
type call struct {
	payer        string
	began, ended int  // on the ledger's clock
	otherInput   bool // it has the order's ID, but another amount
	outcome      outcome
	result       string // "paid-N" or "declined-N", where N is the time at which the deciding call began
	runs         int    // how often the function has read the balances
	underLocks   bool   // whether its last commit was sent with the locks held
}

const (
	repeated outcome = "repeat"
	reused   outcome = "reused"
)

func (c *call) answered() bool { return c.outcome == ok || c.outcome == repeated }

// computed reports whether a result comes from this call's function.
func (c *call) computed(result string) bool {
	return strings.HasSuffix(result, fmt.Sprint("-", c.began))
}

func isPaid(result string) bool { return strings.HasPrefix(result, "paid-") }

func (o *order) answered() bool { return slices.ContainsFunc(o.calls, (*call).answered) }

// answeredBefore reports whether a payer had the order's result before a time.
func (o *order) answeredBefore(time int) bool {
	return slices.ContainsFunc(o.calls, func(c *call) bool { return c.answered() && c.ended < time })
}

func (o *order) String() string {
	text := fmt.Sprintf("order %s of %d from %s to %s", o.id, o.amount, o.source, o.target)
	for _, c := range o.calls {
		text += fmt.Sprintf("\n\t%+v", *c)
	}
	return text
}

// receipts returns the records that the payers write with each payment, by the order's ID.
func (records listing) receipts() map[string]record {
	receipts := map[string]record{}
	for _, r := range records {
		if id, isReceipt := strings.CutPrefix(r.Key, "paid/"); isReceipt {
			receipts[id] = r
		}
	}
	return receipts
}

// check checks that each order has exactly one outcome, and that the money has moved accordingly.
func (b book) check(t testing.TB) {
	final := b.listings[len(b.listings)-1].receipts()
	results := map[string]string{}
	for _, o := range b.orders {
		results[o.id] = o.check(t, final[o.id])
	}

	for i, records := range b.listings {
		if err := b.checkListing(records, results); err != nil {
			t.Errorf("listing %d of %d: %v", i+1, len(b.listings), err)
			return
		}
	}
}

// check checks an order's calls against each other and against its receipt, which is zero if there is none. It returns the result.
func (o *order) check(t testing.TB, receipt record) (result string) {
	result = receipt.Value
	if i := slices.IndexFunc(o.calls, (*call).answered); i >= 0 {
		result = o.calls[i].result
	}

	switch {
	case o.once && result == "":
		t.Errorf("got no outcome for %v", o)
	case receipt.version > 1:
		t.Errorf("got %d payments for %v", receipt.version, o)
	case isPaid(result) && receipt.Value != result, !isPaid(result) && receipt.Value != "":
		t.Errorf("got the receipt %q for %v", receipt.Value, o)
	}

	mayHaveDecided := func(c *call) bool { return c.computed(result) && (c.outcome == ok || c.outcome == uncertain) }
	if result != "" && !slices.ContainsFunc(o.calls, mayHaveDecided) {
		t.Errorf("got the result %s from a call that claims to have changed nothing: %v", result, o)
	}

	for _, c := range o.calls {
		switch {
		case c.otherInput && c.answered(), !c.otherInput && c.outcome == reused:
			t.Errorf("call %d has misjudged its input: %v", c.began, o)
		case c.answered() && c.result != result:
			t.Errorf("got two outcomes, %s and %s, for %v", result, c.result, o)
		case c.outcome == ok && !c.computed(result):
			t.Errorf("call %d does not say that it is a repeat: %v", c.began, o)
		case c.runs > 0 && o.answeredBefore(c.began):
			t.Errorf("call %d has run the function of a decided request: %v", c.began, o)
		}
	}
	return result
}

// checkListing checks that the balances follow from the holders' transfers and the paid orders that a listing shows. A late
// duplicate that overwrites both balances would leave the total intact.
func (b book) checkListing(records listing, results map[string]string) error {
	want := map[string]int{}
	for _, account := range ledgerAccounts {
		want[account] = openingBalance
	}
	for _, r := range records {
		if amount, err := strconv.Atoi(strings.TrimPrefix(r.Key, "sent/")); err == nil {
			want[r.Lock] -= amount
			want[r.Value] += amount
		}
	}

	receipts := records.receipts()
	for _, o := range b.orders {
		receipt, paid := receipts[o.id]
		if !paid {
			continue
		}
		if receipt.Value != results[o.id] {
			return fmt.Errorf("got the passing receipt %q for %v", receipt.Value, o)
		}
		want[o.source] -= o.amount
		want[o.target] += o.amount
	}

	if got := records.balances(); !maps.Equal(got, want) {
		return fmt.Errorf("got the balances %v, want %v", got, want)
	}
	return nil
}

// restoredFrom returns the book of a restored cluster. The snapshot was begun at the time saved, and restored at the time restored.
// The listings must be those of the new cluster, the first from before any call.
//
// An order keeps its earlier calls if it must be in the snapshot, or if the new cluster shows any trace of it. So check holds the
// cluster to that outcome. The other orders start over.
func (b book) restoredFrom(saved, restored int) book {
	receipts := b.listings[0].receipts()
	after := book{listings: b.listings}
	for _, o := range b.orders {
		kept := o.answeredBefore(saved) || receipts[o.id].Value != ""
		var later []*call
		for _, c := range o.calls {
			if c.began > restored {
				later = append(later, c)
				kept = kept || slices.ContainsFunc(o.calls, func(old *call) bool { return old.began < restored && old.computed(c.result) })
			}
		}

		copied := *o
		if !kept {
			copied.calls = later
		}
		after.orders = append(after.orders, &copied)
	}
	return after
}

func TestBookObjectsToWrongHistories(t *testing.T) {
	a, b := ledgerAccounts[0], ledgerAccounts[1]

	// store returns a listing in which an amount has moved from a to b. Each receipt is an ID and a result.
	store := func(moved int, receipts ...string) (records listing) {
		for _, account := range ledgerAccounts {
			balance := openingBalance + map[string]int{a: -moved, b: moved}[account]
			records = append(records, record{Lock: account, Key: "balance", Value: strconv.Itoa(balance)})
		}
		for pair := range slices.Chunk(receipts, 2) {
			records = append(records, record{Lock: a, Key: "paid/" + pair[0], Value: pair[1], version: 1})
		}
		return records
	}
	at := func(time int, got outcome, result string, runs int) *call {
		return &call{began: time, ended: time + 1, outcome: got, result: result, runs: runs}
	}
	otherAmount := func(c *call) *call {
		c.otherInput = true
		return c
	}
	paid, declined := at(10, ok, "paid-10", 1), at(10, ok, "declined-10", 1)
	untouched, paidOnce, paidLater := store(0), store(7, "x", "paid-10"), store(7, "x", "paid-30")
	rewritten := store(7, "x", "paid-10")
	rewritten[len(rewritten)-1].version = 2

	for _, c := range []struct {
		name     string
		calls    []*call
		listings []listing
		plain    bool
		saved    int    // if not zero, a snapshot from this time is restored at 20
		want     string // a part of an objection; empty if the history is right
	}{
		{name: "paid and repeated", calls: []*call{paid, at(30, repeated, "paid-10", 0)}, listings: []listing{untouched, paidOnce}},
		{name: "declined and reused", calls: []*call{declined, otherAmount(at(30, reused, "", 0))}, listings: []listing{untouched}},
		{name: "paid unknowingly", calls: []*call{at(10, uncertain, "", 0), at(30, repeated, "paid-10", 1)}, listings: []listing{paidOnce}},
		{name: "an unknown update", calls: []*call{at(10, uncertain, "", 0)}, listings: []listing{paidOnce}, plain: true},
		{name: "kept", calls: []*call{declined, at(30, repeated, "declined-10", 0)}, listings: []listing{untouched}, saved: 15},
		{
			name: "newer than the snapshot", saved: 5,
			calls: []*call{paid, at(30, ok, "paid-30", 1)}, listings: []listing{untouched, paidLater},
		},

		{
			name: "declined, then paid", want: "two outcomes",
			calls: []*call{declined, at(30, ok, "paid-30", 1)}, listings: []listing{paidLater},
		},
		{
			name: "declined twice", want: "two outcomes",
			calls: []*call{declined, at(9, ok, "declined-9", 1)}, listings: []listing{untouched},
		},
		{
			name: "paid by a late copy", want: "the receipt",
			calls: []*call{at(30, uncertain, "", 0), declined}, listings: []listing{paidLater},
		},
		{name: "paid for a while", calls: []*call{declined}, listings: []listing{paidLater, untouched}, want: "passing receipt"},
		{name: "a lost payment", calls: []*call{paid}, listings: []listing{untouched}, want: "the receipt"},
		{name: "a commit applied twice", calls: []*call{paid}, listings: []listing{rewritten}, want: "2 payments"},
		{name: "twice the amount", calls: []*call{paid}, listings: []listing{store(14, "x", "paid-10")}, want: "the balances"},
		{name: "money before its receipt", calls: []*call{paid}, listings: []listing{store(7), paidOnce}, want: "the balances"},
		{name: "never decided", calls: []*call{at(10, uncertain, "", 0)}, listings: []listing{untouched}, want: "no outcome"},
		{name: "a false failure", calls: []*call{at(10, lost, "", 0)}, listings: []listing{paidOnce}, plain: true, want: "changed nothing"},
		{name: "a false repeat", calls: []*call{at(10, repeated, "paid-10", 1)}, listings: []listing{paidOnce}, want: "changed nothing"},
		{name: "a hidden repeat", calls: []*call{paid, at(30, ok, "paid-10", 0)}, listings: []listing{paidOnce}, want: "is a repeat"},
		{name: "a repeat that runs", calls: []*call{paid, at(30, repeated, "paid-10", 1)}, listings: []listing{paidOnce}, want: "has run"},
		{
			name: "another amount", want: "input",
			calls: []*call{paid, otherAmount(at(30, repeated, "paid-10", 0))}, listings: []listing{paidOnce},
		},
		{name: "the same amount", calls: []*call{paid, at(30, reused, "", 0)}, listings: []listing{paidOnce}, want: "input"},
		{
			name: "a restore forgets a decline", saved: 15, want: "two outcomes",
			calls: []*call{declined, at(30, ok, "paid-30", 1)}, listings: []listing{untouched, paidLater},
		},
		{
			name: "a restore keeps the money but not the ID", saved: 5, want: "two outcomes",
			calls: []*call{paid, at(30, ok, "declined-30", 1)}, listings: []listing{paidOnce},
		},
		{
			name: "a restore keeps the ID but not the money", saved: 5, want: "the receipt",
			calls: []*call{paid, at(30, repeated, "paid-10", 0)}, listings: []listing{untouched},
		},
	} {
		history := book{[]*order{{id: "x", once: !c.plain, source: a, target: b, amount: 7, calls: c.calls}}, c.listings}
		if c.saved != 0 {
			history = history.restoredFrom(c.saved, 20)
		}
		got := strings.Join(objection.Collect(t, history.check), "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got the objections %q, want %q", c.name, got, c.want)
		}
	}
}
