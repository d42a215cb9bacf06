package fencing

import (
	"context"
	"fmt"
	"strings"
)

// CheckGuard returns an error unless s is a valid sequencer of the lock named guard. Every fence calls it before it
// compares tokens. The error is [ErrMissing] for the zero Sequencer, [ErrMalformed] for one that cannot have been
// issued, and [ErrWrongGuard] for one of another lock.
func (s Sequencer) CheckGuard(guard string) error {
	switch {
	case s == Sequencer{}:
		return fmt.Errorf("sequencer for %q: %w", guard, ErrMissing)
	case !s.Token.Valid():
		return fmt.Errorf("sequencer %s: %w: tokens are greater than zero", quote(s.String()), ErrMalformed)
	case s.Lock == "":
		return fmt.Errorf("sequencer %s: %w: the lock's name is empty", quote(s.String()), ErrMalformed)
	case s.Lock != guard:
		return fmt.Errorf("sequencer %s: %w: the guard here is %q", quote(s.String()), ErrWrongGuard, guard)
	}
	return nil
}

// ForGuard returns the sequencer for guard in ctx. If ctx has no sequencer, the error is
// [ErrMissing]. If it has sequencers only for other locks, the error is [ErrWrongGuard].
func ForGuard(ctx context.Context, guard string) (Sequencer, error) {
	if seq, ok := FromContext(ctx, guard); ok {
		return seq, seq.CheckGuard(guard)
	}
	if all := allFromContext(ctx); len(all) > 0 {
		return Sequencer{}, all[0].CheckGuard(guard)
	}
	return Sequencer{}, fmt.Errorf("%w in this context: use the one that Client.Do passes on, or Lock.Context",
		Sequencer{}.CheckGuard(guard))
}

// Sole returns the only sequencer in ctx, for a caller that does not know which lock guards its request. If there is
// none, the error is [ErrMissing]. If there are several, it is [ErrWrongGuard], because Sole could only guess which one
// is meant.
func Sole(ctx context.Context) (Sequencer, error) {
	switch all := allFromContext(ctx); len(all) {
	case 0:
		return Sequencer{}, fmt.Errorf("context: sequencer: %w", ErrMissing)
	case 1:
		return all[0], nil
	default:
		locks := make([]string, len(all))
		for i, seq := range all {
			locks[i] = fmt.Sprintf("%q", seq.Lock)
		}
		return Sequencer{}, fmt.Errorf("%w: the context carries those of %s: say which one guards this request",
			ErrWrongGuard, strings.Join(locks, ", "))
	}
}
