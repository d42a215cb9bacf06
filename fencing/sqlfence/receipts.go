package sqlfence

import (
	"slices"
	"strings"
	"sync"

	"github.com/fencelock/fencelock/fencing"
)

// remembered belongs to the process, so that it also protects a holder who creates a Fence for each transaction.
var remembered receipts

// rememberedHolders is the least number of holders whose receipts are kept. At most twice as many
// are kept, at about 150 bytes each.
const rememberedHolders = 50_000

// receipts has what the database has answered to the passes of the most recent holders: one
// receipt for each database in which a holder has passed. The package comment says what they are for.
type receipts struct {
	mu            sync.Mutex
	recent, older map[fencing.Sequencer]string // two generations
}

// of returns a holder's receipts, separated by spaces.
func (r *receipts) of(seq fencing.Sequencer) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.find(seq)
}

// add keeps one receipt for each of seqs.
func (r *receipts) add(seqs []fencing.Sequencer, issued []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.recent == nil || len(r.recent) >= rememberedHolders {
		r.recent, r.older = map[fencing.Sequencer]string{}, r.recent
	}
	for i, seq := range seqs {
		all := strings.Fields(r.find(seq))
		if !slices.Contains(all, issued[i]) {
			all = append(all, issued[i])
		}
		r.recent[seq] = strings.Join(all, " ")
	}
}

func (r *receipts) find(seq fencing.Sequencer) string {
	if all, ok := r.recent[seq]; ok {
		return all
	}
	return r.older[seq]
}
