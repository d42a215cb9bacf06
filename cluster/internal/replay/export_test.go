package replay

import "reflect"

// FarChanges and FarBytes are the limits from which a watch waits for a round.
const FarChanges, FarBytes = farChanges, farBytes

// NextRound returns a channel that is closed when the next round of a *cluster.Member begins.
func NextRound(member any) <-chan struct{} {
	p := (*Pacer)(reflect.ValueOf(member).Elem().FieldByName("replays").UnsafePointer())
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.next
}
