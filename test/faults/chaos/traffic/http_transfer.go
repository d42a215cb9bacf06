package traffic

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

const commitPath = "commit"

// These percentages control transfers over HTTP.
const (
	httpTransfers    = 40 // turns of a real process with several accounts that use the HTTP API
	overtakenCommits = 15 // commits that are sent only after another write under one of their locks
	abandonedCommits = 8  // commits that are sent only after one of their locks was released
)

func (t *task) wantsHTTPTransfers() bool {
	if t.cfg.Sim != nil {
		return t.percent(t.cfg.Sim.OverHTTP)
	}
	return len(t.cfg.APIs) > 0 && t.percent(httpTransfers)
}

// holdAccountsOverHTTP takes two accounts through the HTTP API, and makes a few transfers between them.
func (t *task) holdAccountsOverHTTP(ctx context.Context, names []string) {
	parts := t.acquireOverHTTP(ctx, names)
	failed := len(parts) < len(names)
	for n := t.rand.IntN(maxRounds); n >= 0 && !failed && ctx.Err() == nil; n-- {
		t.rand.Shuffle(len(parts), func(i, j int) { parts[i], parts[j] = parts[j], parts[i] })
		t.transferOverHTTP(ctx, parts)
		failed = slices.ContainsFunc(parts, func(p *part) bool { return p.over || p.released })
	}

	releaseAll(parts)
	if failed {
		sleep(ctx, t.upTo(failureBackoff))
	}
}

// transferOverHTTP reads two accounts, and moves money from the first to the second in one commit.
func (t *task) transferOverHTTP(ctx context.Context, parts []*part) {
	var balances []register
	var locks []commitLock
	var holds []*httpHold
	for _, p := range parts {
		balance, ok := p.read(balanceKey) // decides an unanswered commit first
		if !ok {
			return
		}
		h := p.own.(*httpHold)
		balances = append(balances, balance)
		locks = append(locks, commitLock{Sequencer: h.id.String(), FenceRevision: h.revision})
		holds = append(holds, h)
	}
	parts[0].prepareWrite(ctx)

	// Faults rarely make a commit late for only one of its locks: the two tend to end together, and a holder that
	// retries each write until it is decided never overtakes its own commit. So some bring it about on purpose.
	n, late := t.rand.IntN(100), t.rand.IntN(len(parts))
	overtaken := n < overtakenCommits
	abandoned := n >= 100-abandonedCommits
	switch {
	case overtaken:
		if _, ok := parts[late].write(balanceKey, balances[late].number, balances[late]); !ok {
			return
		}
	case abandoned:
		// sim:reached transfer: a commit over HTTP follows a release
		parts[late].release()
	}

	var writes []history.Event // the writes share the commit's outcome
	amount := 1 + t.rand.Int64N(maxTransferred)
	for i, change := range []int64{-amount, amount} {
		e := parts[i].call(history.Event{Kind: history.Apply, Key: balanceKey, Prev: balances[i].id})
		writes = append(writes, e)
		next := register{balances[i].number + change, e.Value}
		locks[i].Changes = []commitChange{{Key: balanceKey, Value: []byte(next.String())}}
	}

	// As in part.do, the context is independent of the locks, because late commits must reach the fences.
	within, cancel := context.WithTimeout(context.Background(), parts[0].chooseTimeout())
	defer cancel()
	err := commit(within, holds, locks)

	// sim:reached transfer: a commit over HTTP is acknowledged; if err == nil
	// sim:reached transfer: a commit over HTTP has an unknown outcome; if err != nil && !overtaken && !abandoned
	if err != nil && overtaken {
		// sim:reached transfer: a commit over HTTP is overtaken
		err = fmt.Errorf("overtaken before it was sent: %v", err) // not ErrUncertain: no copy may ever be applied
	}
	for i, e := range writes {
		Settle(&e, err)
		t.log.Return(e)
		if e.Outcome == history.Unknown {
			parts[i].failed(e.Outcome)
		}
	}
}

// commitLock is what a commit does under one lock.
type commitLock struct {
	Sequencer     string         `json:"sequencer"`
	FenceRevision string         `json:"fence_revision"`
	Changes       []commitChange `json:"changes"`
}

type commitChange struct {
	Key   string `json:"key"`
	Value []byte `json:"value"`
}

// commit changes the records of several holds in one request.
func commit(ctx context.Context, holds []*httpHold, locks []commitLock) error {
	body, err := json.Marshal(map[string]any{"locks": locks})
	if err != nil {
		return err
	}
	r := request{method: http.MethodPost, path: commitPath, body: string(body)}
	return (&httpWrite{r, holds}).start(ctx)
}
