package keys_test

import (
	"slices"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Fence values sort bytewise in the order that the protocol needs.
func TestFenceValuesAreOrderedAsBytes(t *testing.T) {
	const big = fencing.Token(1<<53 + 1)
	rising := []keys.FenceValue{
		"", keys.FenceValueOf(1), keys.Closed(1), keys.FenceValueOf(2), keys.FenceValueOf(15), keys.FenceValueOf(16), keys.Closed(255),
		keys.FenceValueOf(256), keys.FenceValueOf(big - 1), keys.Closed(big - 1), keys.FenceValueOf(big), keys.FenceValueOf(1<<63 - 1),
	}
	if !slices.IsSorted(rising) {
		t.Errorf("not rising: %q", rising)
	}

	for _, v := range rising[1:] {
		if got, err := keys.ParseFence(string(v)); err != nil || got != v {
			t.Errorf("ParseFence(%q) = %q, %v", v, got, err)
		}
	}

	if got := keys.Closed(big).Token(); got != big {
		t.Errorf("token of a closed fence: got %v, want %v", got, big)
	}
}

// An unreadable fence must not be mistaken for a low one.
func TestParseFenceRefuses(t *testing.T) {
	for _, value := range []string{
		"", "0", "22", "000000000000002", "00000000000000022", "000000000000002G", "000000000000002A",
		"-00000000000002a", "+00000000000002a", "0000000000000022s~", "0000000000000022~s", "0000000000000022x",
		"ffffffffffffffff", "~", "s",
	} {
		if got, err := keys.ParseFence(value); err == nil {
			t.Errorf("ParseFence(%q) = %q, want an error", value, got)
		}
	}
}

func FuzzParseFence(f *testing.F) {
	for _, seed := range []string{
		"000000000000002a", "000000000000002a~", "000000000000002as", "000000000000002as~", "-00000000000002a", huge,
	} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, value string) {
		fence, err := keys.ParseFence(value)
		if err != nil {
			if len(err.Error()) > maxMessage {
				t.Errorf("got an error of %d bytes, want a short one", len(err.Error()))
			}
			return
		}

		token := fence.Token()
		if !token.Valid() || (fence != keys.FenceValueOf(token) && fence != keys.Closed(token)) {
			t.Errorf("%q: got token %v, want an error", value, token)
		}
	})
}

func FuzzParseRefused(f *testing.F) {
	for _, seed := range []string{"42", "", "0", "-1", "9223372036854775808", huge} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, value []byte) {
		token, err := keys.ParseRefused(value)
		if token.Valid() != (err == nil) || (err != nil && len(err.Error()) > maxMessage) {
			t.Errorf("got %v, %v; want either a valid token or a short error", token, err)
		}
	})
}
