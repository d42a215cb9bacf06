package fencing_test

import (
	"errors"
	"math/big"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/seeded"
)

// A text is a token if and only if it is a plain decimal number that fits, and then it is that number.
func TestTokenIsExactlyItsDecimalText(t *testing.T) {
	r := seeded.New(t)
	decimal := regexp.MustCompile(`^[1-9][0-9]*$`)
	for range 20_000 {
		const before = fencing.Token(7)
		text := r.Damage(r.Token().String())
		got := before
		err := got.UnmarshalText([]byte(text))

		want, wantErr := before, fencing.ErrMalformed
		if n, _ := new(big.Int).SetString(text, 10); decimal.MatchString(text) && n.IsInt64() {
			want, wantErr = fencing.Token(n.Int64()), nil
		} else if text == "" {
			wantErr = fencing.ErrMissing
		}
		if got != want || !errors.Is(err, wantErr) {
			t.Fatalf("%q: got %d, %v, want %d, %v", text, got, err, want, wantErr)
		}
	}
}

// A service in another language needs only its library's percent-decoding to read a sequencer.
func TestSequencerMeansWhatAURLDecoderReads(t *testing.T) {
	r := seeded.New(t)
	for range 5000 {
		want := fencing.Sequencer{Lock: seeded.Pick(r, r.Name(), "a"+string(r.Bytes(fencing.MaxName-1))), Token: r.Token()}
		if got, err := fencing.ParseSequencer(want.String()); err != nil || got != want {
			t.Fatalf("%q: got %#v, %v, want %#v", want, got, err, want)
		}

		text := r.Damage(want.String())
		got, err := fencing.ParseSequencer(text)
		if err != nil {
			continue
		}
		encoded, token, _ := strings.Cut(text, "#")
		if name, err := url.PathUnescape(encoded); err != nil || got.Lock != name || got.Token.String() != token || got.String() != text {
			t.Fatalf("%q: got %#v, want an error, or the lock %q and the token %s with no other spelling", text, got, name, token)
		}
	}
}
