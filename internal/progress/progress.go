// Package progress tells the holder of a lock that its process has written behind a fence.
//
// The client knows which locks have a limit on silence, and a fence knows when a write has succeeded. Neither imports
// the other. Nor can they meet in a context: a program may hand a fence its sequencer with any context, and its
// lock must not be taken away for that. So they meet here, in the one table that a process has.
package progress

import (
	"slices"
	"sync"

	"github.com/fencelock/fencelock/fencing"
)

// watchers has an entry for each lock with a limit on silence that this process holds. Clients of two clusters
// may have the same sequencer.
var watchers struct {
	sync.RWMutex
	of map[fencing.Sequencer][]*func()
}

// Note reports that a write with this sequencer has succeeded. A fence calls it after a write, and not after a read.
func Note(seq fencing.Sequencer) {
	watchers.RLock()
	all := watchers.of[seq]
	watchers.RUnlock()
	for _, advance := range all {
		(*advance)()
	}
}

// Watch calls advance for each [Note] of seq, until stop is called.
func Watch(seq fencing.Sequencer, advance func()) (stop func()) {
	watchers.Lock()
	defer watchers.Unlock()
	if watchers.of == nil {
		watchers.of = map[fencing.Sequencer][]*func(){}
	}
	watchers.of[seq] = append(slices.Clip(watchers.of[seq]), &advance)
	return func() {
		watchers.Lock()
		defer watchers.Unlock()
		watchers.of[seq] = slices.DeleteFunc(slices.Clone(watchers.of[seq]), func(other *func()) bool { return other == &advance })
		if len(watchers.of[seq]) == 0 {
			delete(watchers.of, seq)
		}
	}
}
