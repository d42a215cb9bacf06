package keys_test

import (
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestIsQueueOrSeal(t *testing.T) {
	for _, namespace := range []string{"", "team/lock/", "kv/"} {
		s := require.Must(keys.NewSpace(namespace))(t)
		for r, want := range map[keys.Range]bool{
			keys.PrefixRange(s.Queue("a/b")):               true,
			keys.PrefixRange(s.Permits("a")):               true,
			keys.PrefixRange(s.Seal("lock/a", 0xbeef)):     true,
			keys.PrefixRange(s.Locks("a/")):                false,
			keys.PrefixRange(s.Records("a")):               false,
			keys.PrefixRange(s.Records("lock/a")):          false,
			keys.PrefixRange(s.Record("a", "b/@seal/")):    false,
			{From: s.Queue("a"), To: "\x00"}:               false,
			{From: s.Queue("a"), To: s.Locks("") + "z/@0"}: false,
			{From: s.Queue("a"), To: s.Locks("") + "a/@z"}: false,
			{}: false,
		} {
			if got := keys.IsQueueOrSeal([]byte(r.From), []byte(r.To)); got != want {
				t.Errorf("%q: got %v, want %v", r, got, want)
			}
		}
	}
}
