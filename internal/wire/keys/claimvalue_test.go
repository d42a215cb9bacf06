package keys

import (
	"reflect"
	"testing"
	"time"
)

// The fast path accepts the value of an ordinary claim, and never disagrees with encoding/json.
func FuzzPlainClaim(f *testing.F) {
	ordinary := ClaimValue{
		Claimant: Claimant{Owner: "host:7"},
		Mode:     Exclusive,
		Since:    time.Unix(1e9, 5e6).UTC(),
		Seal:     "lock/a",
		User:     "ann",
	}
	remote := ordinary
	remote.Request = 129
	reader := ordinary
	reader.Mode = Shared
	for _, text := range []string{ordinary.Encode(), remote.Encode(), reader.Encode()} {
		if _, ok := decodePlainClaim(text); !ok {
			f.Errorf("%s: got no result from the shortcut, want one", text)
		}
		f.Add(text)
	}

	for _, number := range []string{"", "0", "01", "+1", "-1", "1.5", "1e3", `"1"`, "9223372036854775808"} {
		f.Add(`{"owner":"a","since":"2026-01-01T00:00:00Z","request":` + number + `}`)
	}
	f.Add(`{"owner":"a\"","mode":"shared","since":"2026-01-01T00:00:00+01:00"}`)
	f.Add(`{"owner":"a","since":"2026-01-01T00:00:00Z","seal":"b}`)
	f.Add(`{"owner":"a","since":"2026-01-01T00:00:00Z","owner":"b"}`)

	f.Fuzz(func(t *testing.T, text string) {
		got, ok := decodePlainClaim(text)
		if want, valid := decodeAnyClaim([]byte(text)); ok && (!valid || !reflect.DeepEqual(got, want)) {
			t.Errorf("%s: got %+v, want %+v, which is valid: %t", text, got, want, valid)
		}
	})
}
