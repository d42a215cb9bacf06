package traffic

// This file makes transfers with request IDs, and repeats them.

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// These percentages control transfers with request IDs.
const (
	identifiedTurns  = 30 // turns with several accounts that make payments
	repeatedRequests = 50 // attempts that repeat an earlier request, whatever became of it
	requestsOverHTTP = 50 // attempts that use the HTTP API, if there is one
	declinedRuns     = 25 // runs of a request's function that change nothing
)

// keptRequests is how many of its latest requests a task may repeat.
const keptRequests = 3

// payment is a request for a transfer.
type payment struct {
	id    string
	names []string
}

func (p payment) request() kv.Request {
	return kv.Request{ID: p.id, Lock: p.names[0], Input: fmt.Append(nil, p.names), Remember: history.Remembered}
}

// onceFunc is the function that UpdateOnce runs.
type onceFunc = func(context.Context, kv.Txs) ([]byte, error)

// pay makes one attempt at a request, in Go or over HTTP. Each run has a result of its own: the identity of its first write,
// or a decline. So two outcomes for one ID always differ.
func (h *hold) pay(ctx, waiting context.Context, p payment) error {
	e := h.log.Call(history.Event{Kind: history.Request, Lock: p.names[0], Key: p.id})
	overHTTP := len(h.cfg.APIs) > 0 && h.percent(requestsOverHTTP)

	var outcome kv.Outcome
	err := h.transferBetween(waiting, func(transfer updateFunc) (err error) {
		run := func(ctx context.Context, txs kv.Txs) ([]byte, error) {
			before := len(h.transfers)
			if !h.percent(declinedRuns) {
				if err := transfer(ctx, txs); err != nil {
					return nil, err
				}
			}
			if len(h.transfers) == before {
				return []byte("declined by " + history.Name(e.Client, e.ID)), nil
			}
			return []byte(h.transfers[before]), nil
		}

		if overHTTP {
			outcome, err = h.updateOverHTTP(ctx, p, run)
		} else {
			outcome, err = h.client.UpdateOnce(waiting, p.names, p.request(), run)
		}
		if err == nil && (outcome.Repeat || !slices.Contains(h.transfers, string(outcome.Result))) {
			return errRunsAgain // the writes of an earlier run were not applied
		}
		return err
	})
	if err == errRunsAgain {
		err = nil
	}

	// sim:reached request: an attempt over HTTP is a repeat; if overHTTP && err == nil && outcome.Repeat
	e.Seen, e.Items = string(outcome.Result), h.transfers
	settleUpdate(&e, err)
	h.log.Return(e)
	return err
}

// makePayments makes a few attempts at new and earlier requests.
func (t *task) makePayments(ctx context.Context, names []string) {
	for n := t.rand.IntN(maxRounds); n >= 0 && ctx.Err() == nil; n-- {
		t.updateAccounts(ctx, t.choosePayment(names))
	}
}

// choosePayment returns one of the task's earlier requests, or a new one for these accounts.
func (t *task) choosePayment(names []string) payment {
	if len(t.payments) > 0 && t.percent(repeatedRequests) {
		return t.payments[t.rand.IntN(len(t.payments))]
	}

	p := payment{fmt.Sprintf("%s/%d/%d", t.cfg.Client, t.number, time.Now().UnixNano()), names}
	t.payments = append(t.payments[max(0, len(t.payments)+1-keptRequests):], p)
	return p
}
