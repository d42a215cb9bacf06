package sqlfence

import (
	"slices"
	"strings"
	"sync"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/memory"
)

// remembered belongs to the process, so that it also protects a holder who creates a Fence for each transaction.
var remembered = receipts{recent: memory.Recent[fencing.Sequencer, string]{Size: memory.Holders}}

// receipts has what the database has answered to the passes of the most recent holders: one
// receipt for each database in which a holder has passed. The package comment says what they are for.
type receipts struct {
	mu     sync.Mutex
	recent memory.Recent[fencing.Sequencer, string]
}

// of returns a holder's receipts, separated by spaces.
func (r *receipts) of(seq fencing.Sequencer) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.recent.Get(seq)
}

// add keeps one receipt for each of seqs.
func (r *receipts) add(seqs []fencing.Sequencer, issued []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, seq := range seqs {
		all := strings.Fields(r.recent.Get(seq))
		if !slices.Contains(all, issued[i]) {
			all = append(all, issued[i])
		}
		r.recent.Set(seq, strings.Join(all, " "))
	}
}
