// Package seeded draws random inputs for property tests. The seed is fixed, so a test fails in every run or in none. To try
// other inputs, set TEST_SEED to a number.
package seeded

import (
	"cmp"
	"math"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

// Rand is a source of random inputs. It is not safe for concurrent use.
type Rand struct{ *rand.Rand }

// New returns a source, and logs its seed.
func New(t testing.TB) Rand {
	t.Helper()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("TEST_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("TEST_SEED: %v", err)
	}
	t.Logf("repeat with TEST_SEED=%d", seed)
	return Rand{rand.New(rand.NewPCG(seed, 0))}
}

// Pick returns one of the choices.
func Pick[T any](r Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// Positive returns a number from 1 to limit. Every length is equally likely, and half of the numbers lie next to a
// power of two or ten, or to the limit. That is where digits are added and precision ends.
func (r Rand) Positive(limit int64) int64 {
	for {
		n := r.Int64() >> r.IntN(63)
		if r.IntN(2) == 0 {
			n = Pick(r, int64(1)<<r.IntN(63), int64(math.Pow10(r.IntN(19))), limit-2) + r.Int64N(5) - 2
		}
		if n >= 1 && n <= limit {
			return n
		}
	}
}

// Token returns a valid token. A quarter of them have 16 digits, like those of a cluster whose floor is the time.
// A float64 would round some of those.
func (r Rand) Token() fencing.Token {
	if r.IntN(4) == 0 {
		return fencing.Token(Pick(r, 1e15+r.Int64N(9e15), 1<<53+r.Int64N(9e14)))
	}
	return fencing.Token(r.Positive(math.MaxInt64))
}

// Near returns a valid token that is hard to tell from t: t itself, a neighbor, or t with one bit or one digit more or less.
func (r Rand) Near(t fencing.Token) fencing.Token {
	for {
		if near := Pick(r, t, t-1, t+1, t^1<<r.IntN(63), t/10, t*10); near.Valid() {
			return near
		}
	}
}

// Name returns a valid name of a lock. It is made of few pieces, so names are often prefixes of each other. The pieces
// are those that keys and sequencers use themselves, the bytes that sort next to them, and some that need escaping.
func (r Rand) Name() string {
	for {
		name := ""
		for range Pick(r, 1, 2, 3, 4, 5, 8) {
			name += Pick(r, "a", "a", "a/", "a/", "/", "/", ".", "0", "7", "@", "?", "A", "@seal", "@broken", "@limit",
				"request", "writer", "kv", "lock", "fence", "%", "%25", " ", "~", "é", "\u00a0", "\U0010ffff")
		}
		if fencing.CheckName(name) == nil {
			return name
		}
	}
}

// Bytes returns up to n arbitrary bytes.
func (r Rand) Bytes(n int) []byte {
	b := make([]byte, r.IntN(n+1))
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return b
}

// Damage returns text with a few bytes inserted, replaced, removed or repeated, or with one end cut off. The result may
// happen to equal text.
func (r Rand) Damage(text string) string {
	from := Pick(r, 0, len(text), r.IntN(len(text)+1), r.IntN(len(text)+1))
	to := min(len(text), from+r.IntN(3))
	other := Pick(r, "0", "1", "9", "a", "F", "x", "e", "-", "+", "_", ".", " ", "\n", "#", "%", "~", "٣", string(r.Bytes(2)))

	before, part, after := text[:from], text[from:to], text[to:]
	return Pick(r, before+other+part+after, before+other+after, before+after, before+part+part+after, before, after)
}
