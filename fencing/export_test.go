package fencing

// AllFromContext is for the tests in package fencing_test.
var AllFromContext = allFromContext

// IsRegistered reports whether anything is stored about the holders of seq.
func IsRegistered(seq Sequencer) bool {
	bySequencer.RLock()
	defer bySequencer.RUnlock()
	_, ok := bySequencer.holders[seq]
	return ok
}
