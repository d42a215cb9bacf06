//go:build release

package main

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/objection"
	"github.com/fencelock/fencelock/internal/test/require"
)

// This is TestLedgerInBrief with a teller for each of four languages and for the shell, and with more faults: tellers and payers are
// paused until their locks have expired, and the leader is killed. If the same tellers use two plain puts instead of a commit, the
// first fault is enough to make the totals wrong.
func TestLedger(t *testing.T) {
	t.Parallel()
	l := openLedger(t, 3, "Java", "JavaScript", "Python", "Go", "shell")
	l.list = l.listWithCommand
	l.playScenes(t, append(slices.Clone(scenes), scene{"is overtaken during " + longPause, (*ledger).overtakePaused}))

	l.run(t, "commit", func() {
		l.awaitRecovery(t, longPause, l.tellers)
		for _, f := range writeFaults {
			l.awaitRecovery(t, f.name, l.everybody())
		}

		leader := l.cluster.members[leaderOf(t, l.etcd, l.cluster.Endpoints)]
		leader.Kill(t)
		l.recoverFrom(t, "the death of the leader")
		l.saveSnapshot(t)
		leader.Start(t)
		l.recoverFrom(t, "the restart of the old leader")
	})
	l.check(t)
	l.restoreAndCheck(t)

	t.Run("two puts", func(t *testing.T) {
		l.payers, l.payments, l.listings = nil, nil, nil
		l.run(t, "put", func() { l.awaitRecovery(t, longPause, l.tellers) })
		if len(objection.Collect(t, l.checkTotals)) == 0 {
			t.Error("got no objection to the totals")
		}

		// The source is debited first, so a transfer that is cut short can only lose money. Each paused teller has lost its amount.
		want := ledgerTotal
		for _, p := range l.payments {
			if p.paused {
				want -= p.amount
			}
		}
		if got := l.listings[len(l.listings)-1].total(); got > want {
			t.Errorf("got a total of %d in the end, want at most %d", got, want)
		}
	})
}

// listWithCommand lists the accounts as a user would. Each login costs a member much processor time.
func (l *ledger) listWithCommand(ctx context.Context) (records listing, err error) {
	out, err := l.fencelock(ctx, "ann", "kv", "list", "accounts/", "--peek", "-o", "json")
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(out, &records); err != nil {
		l.t.Errorf("got %v from this listing:\n%s", err, out)
	}
	return records, nil
}

// recoverFrom is like awaitRecovery, for a fault that has just happened to the cluster.
func (l *ledger) recoverFrom(t *testing.T, fault string) {
	t.Helper()
	for _, lt := range l.everybody() {
		lt.suffer(fault)
	}
	l.awaitRecovery(t, fault, l.everybody())
}

// leaderOf returns the index of the member that leads the cluster.
func leaderOf(t *testing.T, etcd *clientv3.Client, endpoints []string) (index int) {
	t.Helper()
	require.Eventually(t, testTimeout, 10*time.Millisecond, "a member is the leader", func() bool {
		index = slices.IndexFunc(endpoints, func(endpoint string) bool {
			status, err := etcd.Status(t.Context(), endpoint)
			return err == nil && status.Leader == status.Header.MemberId
		})
		return index >= 0
	})
	return index
}
