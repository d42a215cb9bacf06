package kvstore

// AgeLookup makes a delegated handle behave as if it had not been used for lookupInterval.
func (h *KV) AgeLookup() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.delegate.lookedUp = h.delegate.lookedUp.Add(-lookupInterval)
}
