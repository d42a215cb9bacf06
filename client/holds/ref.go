package holds

import (
	"fmt"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
)

// Ref identifies a hold. Its text form is the sequencer. Shared locks and permits have a
// suffix after it, so that every fence refuses it: their holders do not exclude each
// other, and must not fence each other.
type Ref struct {
	fencing.Sequencer
	Kind claims.Kind
}

// suffixes has the text that follows the sequencer, by kind.
var suffixes = [...]string{claims.Exclusive: "", claims.Shared: "/shared", claims.Permit: "/permit"}

func (r Ref) String() string { return r.Sequencer.String() + suffixes[r.Kind] }

// ParseRef parses the text form. Its errors are those of [fencing.ParseSequencer].
func ParseRef(text string) (r Ref, err error) {
	for _, kind := range []claims.Kind{claims.Shared, claims.Permit} {
		if rest, ok := strings.CutSuffix(text, suffixes[kind]); ok {
			text, r.Kind = rest, kind
			break
		}
	}
	r.Sequencer, err = fencing.ParseSequencer(text)
	return r, err
}

func refOf(q claims.Queue, c queue.Claim) Ref {
	return Ref{fencing.Sequencer{Lock: c.Lock, Token: c.Token}, q.Kind}
}

// Hold is a lock that is held until its TTL ends.
type Hold struct {
	Ref
	TTL time.Duration
}

// LockedError reports who holds the lock. It matches [client.ErrLocked].
type LockedError struct {
	Holder queue.Claim
	Ahead  int // claims before the caller's
	Kind   claims.Kind
}

func (e *LockedError) Error() string {
	owner := e.Holder.Owner
	if owner == "" {
		owner = "a client that does not say who it is"
	}
	return e.Kind.What(e.Holder.Lock) + " is held by " + owner + ", with token " + e.Holder.Token.String()
}

// Is reports whether target is [client.ErrLocked].
func (e *LockedError) Is(target error) bool { return target == client.ErrLocked }

// leftBehindError names the hold that a failed Acquire may have left. It matches
// [fencing.ErrUncertain] and its cause.
type leftBehindError struct {
	hold  Hold
	cause error
}

func (e *leftBehindError) Error() string {
	return fmt.Sprintf("%v; the lock may stay taken for up to %v; to release it, run: fencelock release %s",
		e.cause, e.hold.TTL, e.hold.Ref)
}

func (e *leftBehindError) Unwrap() []error { return []error{fencing.ErrUncertain, e.cause} }
