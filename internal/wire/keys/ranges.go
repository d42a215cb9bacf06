package keys

import (
	"bytes"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// Range is the keys from From up to, but not including, To.
type Range struct{ From, To string }

// PrefixRange returns the range of the keys that begin with prefix, which must be UTF-8 and
// not empty.
func PrefixRange(prefix string) Range {
	end := []byte(prefix)
	end[len(end)-1]++ // UTF-8 has no byte 0xff
	return Range{prefix, string(end)}
}

// KeyRange returns the range that contains only key.
func KeyRange(key string) Range { return Range{key, key + "\x00"} }

// LockRanges returns the sorted ranges of the claims, seals and breaks of all locks whose names
// begin with prefix. The keys of the lock "a" also begin with "a/", although its name does not, so
// the ranges for the prefix "a/" exclude them.
func (s Space) LockRanges(prefix string) []Range {
	return rangesOf(s.Locks(""), prefix, func(parent string) []Range {
		return []Range{
			PrefixRange(s.Queue(parent)), PrefixRange(s.Breaks(parent, false)), PrefixRange(s.seals(SealLocation(parent, false))),
		}
	})
}

// SemaphoreRanges is like [Space.LockRanges], for the claims, seals and limits of semaphores.
func (s Space) SemaphoreRanges(prefix string) []Range {
	return rangesOf(s.Semaphores(), prefix, func(parent string) []Range {
		return []Range{
			PrefixRange(s.Permits(parent)), PrefixRange(s.Breaks(parent, true)), PrefixRange(s.seals(SealLocation(parent, true))),
			KeyRange(s.Limit(parent)),
		}
	})
}

// RecordRanges is like [Space.LockRanges], for the records behind the locks' fences.
func (s Space) RecordRanges(prefix string) []Range {
	return rangesOf(s.prefix+"kv/", prefix, func(parent string) []Range { return []Range{PrefixRange(s.Records(parent))} })
}

// Ranges returns the ranges of all keys of the locks and semaphores whose names begin with
// prefix, and of no others: those of records, fences, locks and semaphores, in this order.
// They are what a user of the prefix needs permissions for.
func (s Space) Ranges(prefix string) []Range {
	fences := rangesOf(s.Fence(""), prefix, func(parent string) []Range { return []Range{PrefixRange(s.FenceNotes(parent))} })
	return slices.Concat(s.RecordRanges(prefix), fences, s.LockRanges(prefix), s.SemaphoreRanges(prefix))
}

// PrefixOf returns the name prefix for which r is the first of [Space.LockRanges], or contains them
// all. It is used to work out from a user's permissions which locks the user may list.
func (s Space) PrefixOf(r Range) (prefix string, ok bool) {
	prefix, ok = strings.CutPrefix(r.From, s.Locks(""))
	if !ok || fencing.CheckPrefix(prefix) != nil {
		return "", false
	}
	return prefix, r == PrefixRange(r.From) || slices.Index(s.LockRanges(prefix), r) == 0
}

// rangesOf returns the range of dir+prefix without the keys of the prefix's parent, which is the
// name before its last slash. keysOf returns the parent's keys.
func rangesOf(dir, prefix string, keysOf func(parent string) []Range) []Range {
	rest := PrefixRange(dir + prefix)
	slash := strings.LastIndexByte(prefix, '/')
	if slash < 0 {
		return []Range{rest}
	}

	gaps := keysOf(prefix[:slash])
	slices.SortFunc(gaps, func(a, b Range) int { return strings.Compare(a.From, b.From) })

	var ranges []Range
	for _, gap := range gaps {
		if gap.To <= rest.From || rest.To <= gap.From {
			continue
		}
		if rest.From < gap.From {
			ranges = append(ranges, Range{rest.From, gap.From})
		}
		rest.From = gap.To
	}
	if rest.From < rest.To {
		ranges = append(ranges, rest)
	}
	return ranges
}

// IsQueueOrSeal reports whether the keys from key up to end are those of one queue or one seal, in any namespace. It is
// called for every lock, so it looks only at the shape of the range. It returns false if they could be records in some
// namespace, as the claims of the lock "a/kv/b" could.
func IsQueueOrSeal(key, end []byte) bool {
	last := len(key) - 1
	if last < 0 || len(end) != len(key) || !bytes.Equal(key[:last], end[:last]) || end[last] != key[last]+1 {
		return false
	}
	if bytes.Contains(key, []byte("/kv/")) {
		return false
	}
	return bytes.HasSuffix(key, []byte(separator)) || bytes.Contains(key, []byte("/@seal/"))
}
