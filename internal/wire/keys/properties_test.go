package keys_test

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/seeded"
	"github.com/fencelock/fencelock/internal/test/texts"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// etcd compares fences as bytes. That must order them by token, and a closed fence after the open one with its token.
func TestFenceBytesAgreeWithTokens(t *testing.T) {
	r := seeded.New(t)
	forms := []func(fencing.Token) keys.FenceValue{keys.FenceValueOf, keys.Closed}
	for range 20_000 {
		a := r.Token()
		b := seeded.Pick(r, r.Near(a), r.Token())
		formA, formB := r.IntN(2), r.IntN(2)
		x, y := forms[formA](a), forms[formB](b)

		if got, want := cmp.Compare(x, y), cmp.Or(cmp.Compare(a, b), cmp.Compare(formA, formB)); got != want {
			t.Fatalf("%q of token %d against %q of token %d: got the order %d, want %d", x, a, y, b, got, want)
		}
		if got, err := keys.ParseFence(string(x)); err != nil || got.Token() != a || got.IsClosed() != (formA == 1) {
			t.Fatalf("%q: got token %d, closed %t, %v, want %d, %t", x, got.Token(), got.IsClosed(), err, a, formA == 1)
		}
	}
}

// origin is everything that a key is built from.
type origin struct {
	name, form string
	typ        keys.KeyType
	detail     any
}

// randomKeys returns keys of every form, for one name. Users choose record keys and request IDs, so those imitate the
// ends of other keys.
func randomKeys(r seeded.Rand, space keys.Space, name string) map[origin]string {
	lease, n, token := seeded.Pick(r, 0x1, 0x11, r.Positive(math.MaxInt64)), seeded.Pick(r, 0, 1, 11), r.Token()
	own := seeded.Pick(r, "writer", "refused", "\xff", "\x00", "@/"+r.Name(), r.Name()+"/@/writer", "a/@seal/1", "a/@broken/7", r.Name())
	claim := [2]int64{lease, int64(n)}
	return map[origin]string{
		{name, "claim", keys.ClaimKey, claim}:           space.Claim(name, lease, n),
		{name, "permit", keys.PermitKey, claim}:         keys.ClaimIn(space.Permits(name), lease, n),
		{name, "lock's seal", keys.SealKey, lease}:      space.Seal(keys.SealLocation(name, false), lease),
		{name, "semaphore's seal", keys.SealKey, lease}: space.Seal(keys.SealLocation(name, true), lease),
		{name, "lock's break", keys.BreakKey, token}:    space.Break(name, false, token),
		{name, "permit's break", keys.BreakKey, token}:  space.Break(name, true, token),
		{name, "limit", keys.LimitKey, nil}:             space.Limit(name),
		{name, "fence", keys.FenceKey, nil}:             space.Fence(name),
		{name, "writer", keys.NoteKey, nil}:             space.Writer(name),
		{name, "refused", keys.NoteKey, nil}:            space.Refused(name),
		{name, "request", keys.RequestKey, own}:         space.Request(name, own),
		{name, "record", keys.RecordKey, own}:           space.Record(name, own),
	}
}

func TestKeysNeverCollide(t *testing.T) {
	r := seeded.New(t)
	for range 5 {
		space, seen := require.Must(keys.NewSpace(r.Name()))(t), texts.Distinct[origin]{}
		for range 500 {
			for o, key := range randomKeys(r, space, r.Name()) {
				seen.Add(t, o, key)
				if got := space.Parse(key); got.Type != o.typ || got.Name != o.name {
					t.Fatalf("%q: got %+v, want the %s of %q", key, got, o.form, o.name)
				}
				if got := keys.MayBeRequest([]byte(key)); got != (o.typ == keys.RequestKey) && o.typ != keys.RecordKey {
					t.Fatalf("%q may be a request ID: got %t, want %t", key, got, !got)
				}

				name, semaphore, token, ok := space.BreakOf(key)
				if ok != (o.typ == keys.BreakKey) || (ok && space.Break(name, semaphore, token) != key) {
					t.Fatalf("%q: got the break %q, %t, %d, %t, want the %s of %q", key, name, semaphore, token, ok, o.form, o.name)
				}
			}
		}
	}
}

// countIn returns how many of the ranges contain a key.
func countIn(key string, ranges ...keys.Range) (n int) {
	for _, r := range ranges {
		if r.From <= key && key < r.To {
			n++
		}
	}
	return n
}

// A scan of one lock's queue, records or request IDs finds all of those, and nothing of another kind or another lock.
func TestRangesOfOneNameHoldOnlyItsKeys(t *testing.T) {
	r := seeded.New(t)
	space := require.Must(keys.NewSpace(""))(t)
	for range 700 {
		name := r.Name()
		other := seeded.Pick(r, name, name+r.Name(), name+"/"+r.Name())
		if fencing.CheckName(other) != nil {
			continue
		}

		for prefix, forms := range map[string][]string{
			space.Queue(name):         {"claim"},
			space.Permits(name):       {"permit"},
			space.Breaks(name, false): {"lock's break"},
			space.Breaks(name, true):  {"permit's break"},
			space.Records(name):       {"record"},
			space.Requests(name):      {"request"},
			space.FenceNotes(name):    {"writer", "refused", "request"},
		} {
			for o, key := range randomKeys(r, space, other) {
				if got, want := countIn(key, keys.PrefixRange(prefix)) == 1, other == name && slices.Contains(forms, o.form); got != want {
					t.Fatalf("%q is in the range of %q: got %t, want %t", key, prefix, got, want)
				}
			}
		}
	}
}

// A prefix may end anywhere in a name. A key in two of its ranges would be listed twice, and etcd refuses to grant an empty range.
func TestRangesOfAnyPrefixHoldEachKeyOnce(t *testing.T) {
	r := seeded.New(t)
	space := require.Must(keys.NewSpace(""))(t)
	for range 3000 {
		whole := r.Name() + "/" + r.Name()
		prefix := whole[:r.IntN(len(whole)+1)]
		if fencing.CheckPrefix(prefix) != nil {
			continue
		}
		ranges := space.Ranges(prefix)
		if slices.ContainsFunc(ranges, func(r keys.Range) bool { return r.From >= r.To }) {
			t.Fatalf("%q: got the ranges %q, want none that is empty", prefix, ranges)
		}

		for _, name := range []string{whole, whole[:r.IntN(len(whole))], prefix[:max(0, strings.LastIndex(prefix, "/"))], r.Name()} {
			if fencing.CheckName(name) != nil {
				continue
			}
			for _, key := range randomKeys(r, space, name) {
				if n, want := countIn(key, ranges...), strings.HasPrefix(name, prefix); n > 1 || (n == 1) != want {
					t.Fatalf("%q is in %d ranges of %q, want it in one only if its name begins with that", key, n, prefix)
				}
			}
		}
	}
}

// Saving makes no revision older, and a damaged value says nothing about revisions that came after it. Either would let
// a request ID expire early.
func TestSavedAgesNeverGain(t *testing.T) {
	r := seeded.New(t)
	for range 5000 {
		var marks []keys.AgeMark
		var revision int64
		for range r.IntN(6) {
			revision += r.Positive(math.MaxInt64 / 8)
			marks = append(marks, keys.AgeMark{Revision: revision, Age: time.Duration(r.Positive(int64(100 * 365 * 24 * time.Hour)))})
		}
		value, savedAt := keys.EncodeAges(marks), revision+r.Positive(1000)

		got, err := keys.ParseAges(value, savedAt)
		if err != nil || !slices.EqualFunc(got, marks, func(got, want keys.AgeMark) bool {
			return got.Revision == want.Revision && got.Age <= want.Age && got.Age > want.Age-time.Millisecond
		}) {
			t.Fatalf("got %v, %v, want %v, or less than a millisecond younger", got, err, marks)
		}
		if got, err := keys.ParseAges(value, revision); len(marks) > 0 && err == nil {
			t.Fatalf("saved at %d: got %v, want an error for the age of that very revision", revision, got)
		}

		damaged := r.Damage(string(value))
		got, _ = keys.ParseAges([]byte(damaged), savedAt)
		if slices.ContainsFunc(got, func(m keys.AgeMark) bool { return m.Revision < 0 || m.Revision >= savedAt || m.Age < 0 }) {
			t.Fatalf("%q, saved at %d: got %v, want only ages of earlier revisions", damaged, savedAt, got)
		}
	}
}
