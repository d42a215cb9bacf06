package journal

import "runtime"

// Hand submits a write as Do does, but leaves the waiting to the caller.
func (j *Journal) Hand(w *Write) {
	w.awaited.Store(true)
	j.Submit(w, Now)
}

// AwaitWaiting returns when n writes are waiting for the one in flight.
func (j *Journal) AwaitWaiting(n int) {
	for waiting := 0; waiting < n; runtime.Gosched() {
		j.mu.Lock()
		waiting = len(j.waiting)
		j.mu.Unlock()
	}
}

// Copy returns the journal that a copy of this machine would have.
func (j *Journal) Copy(onEnd func(error)) *Journal {
	j.Flush()
	other := New(j.ctx, j.conn, j.space, j.lease, onEnd)
	other.sealLocation.Store(j.sealLocation.Load())
	other.seal, other.sealNumber, other.sealRevision = j.seal, j.sealNumber, j.sealRevision
	return other
}

// Undecided returns how many transactions the journal remembers because they may still be applied.
func (j *Journal) Undecided() int {
	j.Flush()
	return len(j.sent)
}
