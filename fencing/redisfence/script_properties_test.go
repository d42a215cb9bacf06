package redisfence_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/redisfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/seeded"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// Lua has no 64-bit integers, so the script orders tokens by their text.
func TestScriptOrdersTokensAsNumbers(t *testing.T) {
	r := seeded.New(t)
	_, f := newFencedRedis(t)
	for i := range 300 {
		name := fmt.Sprint("lock/", i)
		advance := func(token fencing.Token) error {
			ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: name, Token: token})
			return require.Must(f.Open(ctx, name))(t).Advance(ctx)
		}

		first := r.Token()
		second := seeded.Pick(r, r.Near(first), max(1, first-1))
		require.NoError(t, advance(first))
		err := advance(second)

		stale, refused := errors.AsType[*fencing.StaleError](err)
		if refused != (second < first) || (refused && stale.Highest != first) || (!refused && err != nil) {
			t.Fatalf("token %d after %d: got %v, want it refused only if it is lower", second, first, err)
		}
		if got, err := f.Highest(t.Context(), name); err != nil || got != max(first, second) {
			t.Fatalf("token %d after %d: the fence stands at %d, %v, want the higher one", second, first, got, err)
		}
	}
}

// A damaged value either stands at the token with which it begins, or admits nobody. It is never taken for no fence.
func TestDamagedValueAdmitsNoLowerToken(t *testing.T) {
	r := seeded.New(t)
	rdb := dial(t, servers.Redis(t))
	for range 300 {
		f := newFence(t, redisfence.Config{Eval: viaGoRedis(rdb)}) // a new one remembers no holders
		stored := r.Token()
		value := r.Damage(fmt.Sprintf("%d %x %x %d %x", stored, r.Uint32(), r.Uint32(), r.IntN(1000), r.Uint32()))
		require.NoError(t, rdb.Set(t.Context(), "fencelock:{"+guard+"}", value, 0).Err())

		stands, unreadable := f.Highest(t.Context(), guard)
		if unreadable == nil && !strings.HasPrefix(value, stands.String()+" ") {
			t.Fatalf("%q: stands at %d, want its first word or an error", value, stands)
		}

		token := r.Near(stored)
		err := holder(t, f, token).Advance(t.Context())
		if want := unreadable == nil && token >= stands; (err == nil) != want {
			t.Fatalf("%q, read as %d, %v: token %d got %v, want admitted = %t", value, stands, unreadable, token, err, want)
		}
	}
}
