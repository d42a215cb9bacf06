package keys_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/texts"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// awkwardNames returns valid names that consist of the words in the keys themselves.
func awkwardNames(segments int) (names []string) {
	for _, path := range texts.All(segments, "/a", "/a0", "/7", "/@", "/@seal", "/@seal0", "/@broken", "/@limit", "/fence") {
		names = append(names, path[1:])
	}
	names = append(names, "A", "a.", "a/é", "a/@0", "a/@l", "a/@s", "a/@limits", "a/@brokens", "a/writer", "a/\U0010ffff")
	return slices.DeleteFunc(names, func(name string) bool { return fencing.CheckName(name) != nil })
}

// keysOf returns a key of each form for a name.
func keysOf(space keys.Space, name string) map[string]keys.KeyType {
	return map[string]keys.KeyType{
		space.Claim(name, 1, 0):                              keys.ClaimKey,
		keys.ClaimIn(space.Permits(name), 1, 0):              keys.PermitKey,
		space.Seal(keys.SealLocation(name, false), 1) + "/0": keys.SealKey,
		space.Seal(keys.SealLocation(name, true), 1):         keys.SealKey,
		space.Limit(name):                                    keys.LimitKey,
		space.Fence(name):                                    keys.FenceKey,
		space.Refused(name):                                  keys.NoteKey,
		space.Writer(name):                                   keys.NoteKey,
		space.Break(name, false, 7):                          keys.BreakKey,
		space.Break(name, true, 7):                           keys.BreakKey,
		space.Record(name, "\xff/@/@limit"):                  keys.RecordKey,
	}
}

// Every key parses back to the type and name that it was built from, so no two names share a key.
func TestKeysBelongToTheirNames(t *testing.T) {
	for _, namespace := range []string{"", "a", "a/lock/"} {
		space, _ := keys.NewSpace(namespace)
		for _, name := range awkwardNames(3) {
			for key, kind := range keysOf(space, name) {
				want := keys.Key{Space: space, Type: kind, Name: name}
				if got := space.Parse(key); got != want || !slices.Contains(slices.Collect(keys.ParseAny(key)), want) {
					t.Fatalf("%q: got %+v, want %+v, also from ParseAny", key, got, want)
				}
				if _, got := space.SealOf(key); got != (kind == keys.SealKey) {
					t.Fatalf("%q is part of a seal: got %t, want %t", key, got, !got)
				}
			}
		}
	}
}

// A key lies in the ranges of a prefix if and only if its name begins with that prefix. These ranges are a user's permissions.
func TestRangesCoverExactlyTheirPrefix(t *testing.T) {
	space, _ := keys.NewSpace("")
	nameOf := map[string]string{}
	for _, name := range awkwardNames(3) {
		for key := range keysOf(space, name) {
			nameOf[key] = name
		}
	}

	prefixes := []string{""}
	for _, name := range awkwardNames(2) {
		prefixes = append(prefixes, name, name+"/")
	}

	for _, prefix := range prefixes {
		ranges := space.Ranges(prefix)
		for key, name := range nameOf {
			got := slices.ContainsFunc(ranges, func(r keys.Range) bool { return r.From <= key && key < r.To })
			if want := strings.HasPrefix(name, prefix); got != want {
				t.Fatalf("%q is in the ranges of %q: got %t, want %t", key, prefix, got, want)
			}
		}

		var named []string
		for _, r := range ranges {
			if got, ok := space.PrefixOf(r); ok {
				named = append(named, got)
			}
		}
		if !slices.Equal(named, []string{prefix}) {
			t.Fatalf("the ranges of %q: got the prefixes %q, want only that one", prefix, named)
		}
	}
}

func FuzzParseAny(f *testing.F) {
	f.Add("a/kv/b/fence/c/@/writer")
	f.Add("a/semaphore//@limit")

	f.Fuzz(func(t *testing.T, key string) {
		for k := range keys.ParseAny(key) {
			if rest, ok := k.Space.Below(key); !ok || !strings.HasPrefix(rest, k.Name) || fencing.CheckName(k.Name) != nil {
				t.Errorf("%q: got %+v, want a valid name that is in the key", key, k)
			}
		}
	})
}
