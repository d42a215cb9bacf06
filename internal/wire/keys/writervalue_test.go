package keys_test

import (
	"math"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

func FuzzParseWriter(f *testing.F) {
	for _, seed := range []string{
		keys.NewWrite(42), "1/a 0/b", "", " ", "\n", "/", "-1/a", "1/" + huge, strings.Repeat("1/a ", 16) + "1/a",
	} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, value string) {
		writes, since, err := keys.ParseWriter(value)
		if (len(writes) > 0) != (err == nil) || since < 0 || (err != nil && len(err.Error()) > maxMessage) {
			t.Errorf("got %q since %d, %v; want either writes or a short error", writes, since, err)
		}

		mine := keys.NewWrite(math.MaxInt64)
		next, _, err := keys.ParseWriter(writes.With(mine))
		if err != nil || next[0] != mine || len(next) != min(len(writes)+1, 16) {
			t.Errorf("after another write: got %q, %v; want %s before %q", next, err, mine, writes)
		}
	})
}
