package fencing_test

import (
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/texts"
)

func TestSequencerText(t *testing.T) {
	for text, seq := range map[string]fencing.Sequencer{
		"accounts/42#1234":     {Lock: "accounts/42", Token: 1234},
		"a%20b#1":              {Lock: "a b", Token: 1},
		"100%25#7":             {Lock: "100%", Token: 7},
		"%C3%A9%F0%9F%94%92#7": {Lock: "é🔒", Token: 7},
		"a%23b#9":              {Lock: "a#b", Token: 9},
	} {
		if got := seq.String(); got != text {
			t.Errorf("%+v: got %q, want %q", seq, got, text)
		}
		if got, err := fencing.ParseSequencer(text); err != nil || got != seq {
			t.Errorf("ParseSequencer(%q) = %+v, %v, want %+v", text, got, err, seq)
		}
	}
}

func TestEverySequencerSurvivesAHeader(t *testing.T) {
	names := slices.Concat(texts.Bytes(), texts.All(3, "a", "%", "#", "23", "25", "+", " ", "/", ",", "é"))
	for _, name := range append(names, strings.Repeat("%", fencing.MaxName)) {
		for _, token := range []fencing.Token{1, 1<<53 + 1, math.MaxInt64} {
			want := fencing.Sequencer{Lock: name, Token: token}
			text := want.String()
			if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) {
				t.Fatalf("%q: got %q, want only visible ASCII characters", name, text)
			}
			if got, err := fencing.ParseSequencer(text); err != nil || got != want {
				t.Fatalf("ParseSequencer(%q) = %#v, %v, want %#v", text, got, err, want)
			}
		}
	}
}

func TestSequencerHasOnlyOneText(t *testing.T) {
	for _, text := range texts.All(4, "a", "#", "#1", "0", "1", "-", "+", " ", "é", "%", "%2", "F", "%0a", "%61") {
		seq, err := fencing.ParseSequencer(text)
		if canonical := err == nil && seq.Valid() && seq.String() == text; !canonical && !errors.Is(err, fencing.ErrMalformed) {
			t.Fatalf("ParseSequencer(%q) = %q, %v, want the same text or ErrMalformed", text, seq, err)
		}
	}
}

func TestParseSequencerRefuses(t *testing.T) {
	for text, want := range map[string]error{
		"":                              fencing.ErrMissing,
		"a%zz#1":                        fencing.ErrMalformed,
		"a%c3%a9#1":                     fencing.ErrMalformed, // hex digits are uppercase
		strings.Repeat("a", 900) + "#1": fencing.ErrMalformed,
	} {
		if got, err := fencing.ParseSequencer(text); !errors.Is(err, want) {
			t.Errorf("ParseSequencer(%q) = %+v, %v, want %v", text, got, err, want)
		}
	}
}

// ParseSequencer accepts only the canonical text of a sequencer.
func FuzzParseSequencer(f *testing.F) {
	for _, seed := range []string{"accounts/42#1234", "a%20b#1", "%", "a%2", "#", "a#9223372036854775807"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		seq, err := fencing.ParseSequencer(text)
		if err == nil && (seq.String() != text || !seq.Valid()) {
			t.Errorf("ParseSequencer(%q) = %+v, whose text is %q", text, seq, seq.String())
		}
	})
}
