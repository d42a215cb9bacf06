package keys

import (
	"bytes"
	"iter"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// KeyType says what a key is for.
type KeyType int

// The types of keys. The package comment shows their forms.
const (
	UnknownKey KeyType = iota // fencelock writes no such key
	ClaimKey                  // a claim on a lock
	PermitKey                 // a claim on a semaphore
	SealKey                   // a session's seal, or one of its marks
	LimitKey                  // a semaphore's limit
	FenceKey                  // a lock's fence
	NoteKey                   // a key beside the fence: [Space.Refused] or [Space.Writer]
	RecordKey                 // a record behind a fence
	BreakKey                  // the record of a break, on a lock or a semaphore: see [Space.BreakOf]
	RequestKey                // the outcome of an update with a request ID: see [Space.Request]
)

// Key is a parsed key.
type Key struct {
	Space Space
	Type  KeyType
	Name  string // the name of the lock or semaphore; empty for UnknownKey
}

// Parse returns the meaning of a key in this namespace. It accepts arbitrary bytes.
func (s Space) Parse(key string) Key {
	rest, ok := strings.CutPrefix(key, s.prefix)
	if !ok {
		return Key{Space: s}
	}

	dir, rest, _ := strings.Cut(rest, "/")
	typ, name := typeOf(dir, rest)
	if typ == UnknownKey || fencing.CheckName(name) != nil {
		return Key{Space: s}
	}
	return Key{Space: s, Type: typ, Name: name}
}

// Below returns what follows "lock/", "semaphore/", "fence/" or "kv/" in a key of this
// namespace. For the keys that fencelock writes, it begins with a name.
func (s Space) Below(key string) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(key, s.prefix)
	dir, rest, _ := strings.Cut(rest, "/")
	return rest, ok && (dir == "lock" || dir == "semaphore" || dir == "fence" || dir == "kv")
}

// typeOf parses the part of a key that follows the namespace and "<dir>/".
func typeOf(dir, rest string) (typ KeyType, name string) {
	name, below, separated := strings.Cut(rest, separator)
	switch {
	case dir == "kv" && separated:
		return RecordKey, name
	case dir == "lock" && separated:
		return ClaimKey, name
	case dir == "semaphore" && separated:
		return PermitKey, name
	case dir == "fence" && !separated:
		return FenceKey, name
	case dir == "fence" && (below == "refused" || below == "writer"):
		return NoteKey, name
	case dir == "fence" && strings.HasPrefix(below, requestSegment) && below != requestSegment:
		return RequestKey, name
	case dir != "lock" && dir != "semaphore":
		return UnknownKey, ""
	}

	if name, ok := strings.CutSuffix(rest, "/@limit"); ok && dir == "semaphore" {
		return LimitKey, name
	}
	if name, _, ok := cutBreak(rest); ok {
		return BreakKey, name
	}
	if name, _, ok := strings.Cut(rest, "/@seal/"); ok {
		return SealKey, name
	}
	return UnknownKey, ""
}

// cutBreak splits "<name>/@broken/<token>".
func cutBreak(text string) (name string, token fencing.Token, ok bool) {
	i := strings.LastIndex(text, BreakSegment)
	if i < 0 {
		return "", 0, false
	}
	digits := text[i+len(BreakSegment):]
	token, err := fencing.ParseToken(digits)
	return text[:i], token, err == nil && token.String() == digits
}

// ParseAny yields the meaning of a key in each namespace in which it has one, shortest namespace
// first. There can be several: "a/kv/b/fence/c/@/writer" is a record of the lock "b/fence/c" in the
// namespace "a/", and a note of the lock "c" in "a/kv/b/".
func ParseAny(key string) iter.Seq[Key] {
	return func(yield func(Key) bool) {
		for i := range min(len(key), fencing.MaxName+1) {
			if key[i] != '/' {
				continue
			}
			parsed := Space{prefix: key[:i+1]}.Parse(key)
			if parsed.Type != UnknownKey && fencing.CheckName(key[:i]) == nil && !yield(parsed) {
				return
			}
		}
	}
}

// MayBeRequest reports whether a key has the shape of a [RequestKey], much faster than [ParseAny]. Such a
// key is no fence, note or limit in any namespace.
func MayBeRequest(key []byte) bool {
	_, below, _ := bytes.Cut(key, []byte(separator))
	return bytes.HasPrefix(below, []byte(requestSegment))
}
