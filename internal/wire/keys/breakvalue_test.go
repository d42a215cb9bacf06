package keys_test

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A stored break record is either refused, or decoded into text that is short and safe to print.
func TestDecodeBreak(t *testing.T) {
	long := strings.Repeat("x", keys.MaxBreakReason)
	for stored, want := range map[string]string{
		`{"user":"alice","by":"h:1","reason":"hangs"}`:   `broken by user alice (h:1): "hangs"`,
		`{"by":"user root"}`:                             `broken by client "user root", who gave no reason`,
		`{"user":"al","by":"h:1), for user root (h:2"}`:  `broken by user al ("h:1), for user root (h:2"), who gave no reason`,
		`{"by":"a\u001b[2J\u009b","reason":"b\n\u202e"}`: `broken by client "a [2J ": "b  "`,
		`{"reason":"` + long + `y"}`:                     `broken by an unnamed client: "` + long + `…"`,
		``:                                               "",
		`null`:                                           "",
		`{"user":1}`:                                     "",
	} {
		got, err := keys.DecodeBreak([]byte(stored))
		if (err != nil) != (want == "") || (err == nil && got.String() != want) {
			t.Errorf("%q: got %q and error %v, want %q", stored, got, err, want)
		}
	}

	for reason, want := range map[string]bool{"": true, long: true, long + "x": false, "a\nb": false, "\xff": false} {
		if err := keys.CheckBreakReason(reason); (err == nil) != want {
			t.Errorf("reason %q: got error %v, want it valid: %t", reason, err, want)
		}
	}
}
