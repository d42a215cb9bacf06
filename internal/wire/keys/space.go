package keys

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// DefaultNamespace is the namespace that is used if none is set.
const DefaultNamespace = "fencelock/"

// separator ends a lock's name inside a key. No name contains it.
const separator = "/@/"

// BreakSegment separates the name from the token in the key of a break record.
const BreakSegment = "/@broken/"

// requestSegment follows the separator in the key of a request ID.
const requestSegment = "request/"

// Space builds and parses the keys of one namespace. Create it with [NewSpace]; the zero Space is
// invalid.
type Space struct{ prefix string }

// NewSpace returns the Space of a namespace, which follows the rules of [fencing.CheckName] and
// may end in "/". An empty namespace means [DefaultNamespace].
func NewSpace(namespace string) (Space, error) {
	if namespace == "" {
		return Space{prefix: DefaultNamespace}, nil
	}
	if err := fencing.CheckPrefix(namespace); err != nil {
		return Space{}, fmt.Errorf("namespace: %w", err)
	}
	return Space{prefix: strings.TrimSuffix(namespace, "/") + "/"}, nil
}

// String returns the namespace, which ends in "/".
func (s Space) String() string { return s.prefix }

// Locks returns the prefix of all claims on all locks whose names begin with prefix.
func (s Space) Locks(prefix string) string { return s.prefix + "lock/" + prefix }

// Queue returns the prefix of all claims on one lock.
func (s Space) Queue(name string) string { return s.prefix + "lock/" + name + separator }

// Claim returns the key of a session's claim on a lock. The number n tells the session's claims on that lock apart.
func (s Space) Claim(name string, lease int64, n int) string {
	return ClaimIn(s.Queue(name), lease, n)
}

// ClaimIn is like [Space.Claim], given the prefix of the queue.
func ClaimIn(queue string, lease int64, n int) string {
	return queue + strconv.FormatInt(lease, 16) + "-" + strconv.Itoa(n)
}

// NamesLease reports whether a claim's key is named after a lease, as the keys of sessions
// and of etcd's own lock recipe are. The key of a hold is not.
func NamesLease(claim string, lease int64) bool {
	name, id := claim[strings.LastIndexByte(claim, '/')+1:], fmt.Sprintf("%x", lease)
	return name == id || strings.HasPrefix(name, id+"-")
}

// SealLocation returns the lock or semaphore at which a session keeps its seal, in the form
// used in [ClaimValue].
func SealLocation(name string, semaphore bool) string {
	if semaphore {
		return "semaphore/" + name
	}
	return "lock/" + name
}

// validSealLocation reports whether at is a possible result of [SealLocation] for a valid name.
func validSealLocation(at string) bool {
	kind, name, _ := strings.Cut(at, "/")
	return (kind == "lock" || kind == "semaphore") && fencing.CheckName(name) == nil
}

// Seal returns the prefix of a session's seal, given a result of [SealLocation]. The seal is a key that the session compares
// and rewrites in every transaction, so that each is applied at most once. It is in no queue, because no name has the
// segment "@".
func (s Space) Seal(at string, lease int64) string {
	return s.seals(at) + strconv.FormatInt(lease, 16)
}

// SealOf returns the prefix of the seal to which a key belongs, as [Space.Seal] returns it.
func (s Space) SealOf(key string) (seal string, ok bool) {
	const segment = "/@seal/"
	i := strings.LastIndex(key, segment)
	if i < 0 || !strings.HasPrefix(key, s.prefix) {
		return "", false
	}
	i += len(segment)
	lease, _, _ := strings.Cut(key[i:], "/")
	return key[:i+len(lease)], lease != ""
}

// seals returns the prefix of all seals at one lock or semaphore.
func (s Space) seals(at string) string { return s.prefix + at + "/@seal/" }

// Break returns the key of the break record for the claim with this token, on a lock or a
// semaphore. Its value is a [BreakValue].
func (s Space) Break(name string, semaphore bool, token fencing.Token) string {
	return s.Breaks(name, semaphore) + token.String()
}

// Breaks returns the prefix of all break records of one lock or semaphore.
func (s Space) Breaks(name string, semaphore bool) string {
	return s.prefix + SealLocation(name, semaphore) + BreakSegment
}

// BreakOf is the inverse of [Space.Break]. For other keys, ok is false.
func (s Space) BreakOf(key string) (name string, semaphore bool, token fencing.Token, ok bool) {
	k := s.Parse(key)
	if k.Type != BreakKey {
		return "", false, 0, false
	}
	_, token, _ = cutBreak(key)
	return k.Name, strings.HasPrefix(key, s.Semaphores()), token, true
}

// Permits returns the prefix of all claims on one semaphore.
func (s Space) Permits(name string) string { return s.prefix + "semaphore/" + name + separator }

// Limit returns the key that stores a semaphore's number of permits, in decimal. The members remove unused limit keys in
// every namespace, and the "@" keeps them from removing another program's key by mistake.
func (s Space) Limit(name string) string { return s.prefix + "semaphore/" + name + "/@limit" }

// Semaphores returns the prefix of all keys of all semaphores.
func (s Space) Semaphores() string { return s.prefix + "semaphore/" }

// Fence returns the key of a guard's fence, whose value is a [FenceValue]. A guard is the lock that protects a set
// of records.
func (s Space) Fence(name string) string { return s.prefix + "fence/" + name }

// FenceNotes returns the prefix of the keys beside a fence: [Space.Writer], [Space.Refused] and
// [Space.Requests].
func (s Space) FenceNotes(name string) string { return s.Fence(name) + separator }

// Writer returns the key that lists the latest writes by services that were handed the holder's
// sequencer.
func (s Space) Writer(name string) string { return s.FenceNotes(name) + "writer" }

// Refused returns the key that holds the token whose write the fence most recently refused.
func (s Space) Refused(name string) string { return s.FenceNotes(name) + "refused" }

// Request returns the key that remembers a request ID of a lock. Its value is a [RequestValue]. Every key below
// [Space.Records] is a valid record, so it lies beside the fence, where the lock's users have their rights too.
func (s Space) Request(name, id string) string { return s.Requests(name) + id }

// Requests returns the prefix of all request IDs of a lock.
func (s Space) Requests(name string) string { return s.FenceNotes(name) + requestSegment }

// Record returns the key of a record behind a guard's fence.
func (s Space) Record(guard, key string) string { return s.Records(guard) + key }

// Records returns the prefix of all records behind a guard's fence.
func (s Space) Records(guard string) string { return s.prefix + "kv/" + guard + separator }

// LockOf returns the name of the lock whose queue contains key. For other keys, and for
// names that are not valid, ok is false.
func (s Space) LockOf(key string) (name string, ok bool) {
	k := s.Parse(key)
	if k.Type != ClaimKey {
		return "", false
	}
	return k.Name, true
}
