package sessiontxn

import "runtime"

// Hand submits a write as Do does, but leaves the waiting to the caller.
func (c *Committer) Hand(w *Write) {
	w.awaited.Store(true)
	c.Submit(w, SendNow)
}

// AwaitWaiting returns when n writes are waiting for the one in flight.
func (c *Committer) AwaitWaiting(n int) {
	for waiting := 0; waiting < n; runtime.Gosched() {
		c.mu.Lock()
		waiting = len(c.waiting)
		c.mu.Unlock()
	}
}

// Copy returns the committer that a copy of this machine would have.
func (c *Committer) Copy(onEnd func(error)) *Committer {
	c.Flush()
	other := New(c.ctx, c.conn, c.space, c.lease, onEnd)
	other.sealLocation.Store(c.sealLocation.Load())
	other.seal, other.sealNumber, other.sealRevision = c.seal, c.sealNumber, c.sealRevision
	return other
}

// Undecided returns how many transactions the committer remembers because they may still be applied.
func (c *Committer) Undecided() int {
	c.Flush()
	return len(c.sent)
}
