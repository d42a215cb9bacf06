package sqlfence

import (
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/memory"
)

// remembered is process-wide, so that it also protects a holder that creates a Fence for each transaction.
var remembered = receipts{recent: memory.Recent[fencing.Sequencer, []receipt]{Size: memory.Holders}}

// receipts stores the receipts of the most recent holders: one for each database in which a holder
// has passed a fence. The package comment explains what they are for.
type receipts struct {
	mu     sync.Mutex
	recent memory.Recent[fencing.Sequencer, []receipt]
}

// receipt stands for all of a holder's receipts that have the same prefix.
type receipt struct {
	prefix    string
	last      uint64 // the highest number of any pass
	committed uint64 // the highest number of a pass that is known to have been committed, or 0
}

// splitReceipt splits a receipt into its prefix and the number of the pass.
func splitReceipt(issued string) (prefix string, number uint64) {
	end := strings.LastIndex(issued, ":") + 1
	number, _ = strconv.ParseUint(issued[end:], 10, 64) // a malformed number yields 0, which stands for no pass
	return issued[:end], number
}

// of returns a holder's receipts in the format that the database expects.
func (r *receipts) of(seq fencing.Sequencer) string {
	r.mu.Lock()
	defer r.mu.Unlock()

	var shown []string
	for _, kept := range r.recent.Get(seq) {
		text := kept.prefix
		if kept.committed > 0 {
			text = "committed-" + kept.prefix + strconv.FormatUint(kept.committed, 10)
		}
		shown = append(shown, text)
	}
	return strings.Join(shown, " ")
}

// repeats reports whether the holder has already had a receipt with this number. If so, its previous
// transaction in that database was not committed, because only a rollback undoes the count.
func (r *receipts) repeats(seq fencing.Sequencer, issued string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	prefix, number := splitReceipt(issued)
	return slices.ContainsFunc(r.recent.Get(seq), func(kept receipt) bool { return kept.prefix == prefix && kept.last >= number })
}

// add keeps one receipt for each of seqs, from a transaction that may yet be rolled back.
func (r *receipts) add(seqs []fencing.Sequencer, issued []string) {
	for i, seq := range seqs {
		prefix, number := splitReceipt(issued[i])
		r.keep(seq, receipt{prefix: prefix, last: number})
	}
}

// addCommitted is like add for a transaction that has been committed.
func (r *receipts) addCommitted(seqs []fencing.Sequencer, issued []string) {
	for i, seq := range seqs {
		prefix, number := splitReceipt(issued[i])
		r.keep(seq, receipt{prefix: prefix, last: number, committed: number})
	}
}

func (r *receipts) keep(seq fencing.Sequencer, got receipt) {
	r.mu.Lock()
	defer r.mu.Unlock()

	all := r.recent.Get(seq)
	if i := slices.IndexFunc(all, func(kept receipt) bool { return kept.prefix == got.prefix }); i >= 0 {
		all[i].last = max(all[i].last, got.last)
		all[i].committed = max(all[i].committed, got.committed) // the answers to commits may arrive in any order
	} else {
		all = append(all, got)
	}
	r.recent.Set(seq, all)
}
