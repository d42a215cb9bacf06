package snapshot

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// spaces are the namespaces in which a snapshot is searched for locks and fences: those
// that were named, and those that were detected by their fences.
type spaces struct {
	named []string        // each ends in "/"
	found map[string]bool // users can make up any number of these
}

// namedSpaces returns the default namespace and the given ones.
func namedSpaces(given []string) (*spaces, error) {
	s := &spaces{named: []string{keys.DefaultNamespace}, found: map[string]bool{}}
	for _, namespace := range given {
		if _, err := keys.NewSpace(namespace); err != nil {
			return nil, fmt.Errorf("namespace: %w", err)
		}
		if namespace != "" {
			s.named = append(s.named, strings.TrimSuffix(namespace, "/")+"/")
		}
	}
	return s, nil
}

const fenceSegment = "fence/"

// isFence reports whether a key is a guard's fence. In a named namespace, the key is
// sufficient. Elsewhere, the value must be that of a fence, too, and the key must not be
// a record behind another fence.
func (s *spaces) isFence(key string, value []byte) bool {
	for _, namespace := range s.named {
		if name, ok := strings.CutPrefix(key, namespace+fenceSegment); ok && fencing.CheckName(name) == nil {
			return true
		}
	}

	if _, err := keys.ParseFence(string(value)); err != nil {
		return false
	}
	for at := range segments(key) {
		namespace, rest := key[:at], key[at:]
		name, ok := strings.CutPrefix(rest, fenceSegment)
		if ok && fencing.CheckName(name) == nil && fencing.CheckName(strings.TrimSuffix(namespace, "/")) == nil {
			s.found[namespace] = true
			return true
		}
	}
	return false
}

// segments yields the positions in a key at which a namespace could end: the start of each segment but
// the first, because a namespace cannot be empty, up to the maximum length of a namespace.
func segments(key string) func(yield func(int) bool) {
	return func(yield func(int) bool) {
		for i := range min(len(key), fencing.MaxName+1) {
			if key[i] == '/' && !yield(i+1) {
				return
			}
		}
	}
}

// lockOf returns the lock or semaphore whose queue contains a key. A namespace has no fences
// while its locks have no records, so a claim is also recognized by its key alone, unless
// that key may be a record.
func (s *spaces) lockOf(key string) (name string, ok bool) {
	for k := range keys.ParseAny(key) {
		if k.Type == keys.RequestKey { // those of the lock "a/lock/b" look like claims, but no claim ends like them
			return "", false
		}
	}

	candidates := slices.Clone(s.named)
	for at := range segments(key) {
		if s.found[key[:at]] {
			candidates = append(candidates, key[:at])
		}
	}

	for _, namespace := range candidates {
		rest, in := strings.CutPrefix(key, namespace)
		kind, queue, _ := strings.Cut(rest, "/")
		if !in || (kind != "lock" && kind != "semaphore") {
			continue
		}
		if name, _, ok := strings.Cut(queue, "/@/"); ok {
			return namespace + kind + "/" + name, true
		}
	}

	for k := range keys.ParseAny(key) {
		switch k.Type {
		case keys.RecordKey, keys.NoteKey:
			return "", false
		case keys.ClaimKey, keys.PermitKey:
			name, _, ok = strings.Cut(key, "/@/")
		}
	}
	return name, ok
}
