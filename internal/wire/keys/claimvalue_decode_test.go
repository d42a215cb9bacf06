package keys_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestClaimsOfForeignClientsAreExclusive(t *testing.T) {
	for value, want := range map[string]keys.Mode{
		"":                  keys.Exclusive,
		"x":                 keys.Exclusive,
		"{}":                keys.Exclusive,
		`{"mode":"shared"}`: keys.Shared,
		`{"mode":"other"}`:  keys.Exclusive,
		`{"mode":3}`:        keys.Exclusive,
	} {
		if got := keys.DecodeClaim([]byte(value)).Mode; got != want {
			t.Errorf("DecodeClaim(%q): mode %q, want %q", value, got, want)
		}
	}
}

func FuzzDecodeClaim(f *testing.F) {
	labels := map[string]string{}
	for i := range 1000 {
		labels[fmt.Sprint(i)] = ""
	}
	for _, seed := range []string{
		"", "null", "[]", `{"mode":"other"}`, `{"owner":"a","mode":"shared","since":"2026-01-02T03:04:05Z","seal":"lock/a"}`,
		`{"since":"2026-01-02T03:04:05+24:00"}`, `{"since":"0000-01-01T00:00:00+01:00"}`, `{"since":"9999-12-31T23:59:59-01:00"}`,
		`{"released":-1}`, `{"seal":"kv/other"}`, `{"seal":"lock/` + huge + `"}`,
		keys.ClaimValue{Kind: keys.KindHold, Claimant: keys.Claimant{Reason: huge + huge + huge}}.Encode(),
		keys.ClaimValue{Claimant: keys.Claimant{Owner: huge, Labels: map[string]string{huge: huge}}, Value: []byte(huge)}.Encode(),
		keys.ClaimValue{Claimant: keys.Claimant{Labels: labels}}.Encode(),
	} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, value []byte) {
		v := keys.DecodeClaim(value)
		if (v.Mode != keys.Exclusive && v.Mode != keys.Shared) || (!v.Since.IsZero() && v.Since.Unix() < 0) {
			t.Errorf("got %+v, want a known mode, and no negative token or time", v)
		}
		kind, name, _ := strings.Cut(v.Seal, "/")
		if v.Seal != "" && ((kind != "lock" && kind != "semaphore") || fencing.CheckName(name) != nil) {
			t.Errorf("got the seal %q, want none", v.Seal)
		}
		if _, err := json.Marshal(v); err != nil {
			t.Errorf("a listing with this claim cannot be encoded: %v", err)
		}

		short := v.Abridged()
		size := len(short.Owner) + len(short.Reason) + len(short.Value)
		for name, value := range short.Labels {
			size += 32 + len(name) + len(value)
		}
		if size > 12<<10 {
			t.Errorf("abridged, it has %d bytes, want at most 12 KiB", size)
		}
	})
}
