package fencing

import "context"

type contextKey struct{}

// carried is a list of sequencers, most recent first. The context stores the whole list as one
// value, so that the sequencers can be enumerated.
type carried struct {
	sequencer Sequencer
	earlier   *carried
}

// NewContext returns a child of ctx that carries seq in addition to the sequencers that ctx already
// carries. If two sequencers are for the same lock, the one added last is used.
func NewContext(ctx context.Context, seq Sequencer) context.Context {
	earlier, _ := ctx.Value(contextKey{}).(*carried)
	return context.WithValue(ctx, contextKey{}, &carried{sequencer: seq, earlier: earlier})
}

// FromContext returns the sequencer of lock in ctx, if there is one.
func FromContext(ctx context.Context, lock string) (Sequencer, bool) {
	list, _ := ctx.Value(contextKey{}).(*carried)
	for ; list != nil; list = list.earlier {
		if list.sequencer.Lock == lock {
			return list.sequencer, true
		}
	}
	return Sequencer{}, false
}

// allFromContext returns all sequencers in ctx, one for each lock, the latest first.
func allFromContext(ctx context.Context) []Sequencer {
	var all []Sequencer
	seen := map[string]bool{}
	list, _ := ctx.Value(contextKey{}).(*carried)
	for ; list != nil; list = list.earlier {
		if !seen[list.sequencer.Lock] {
			seen[list.sequencer.Lock] = true
			all = append(all, list.sequencer)
		}
	}
	return all
}
