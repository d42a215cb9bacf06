package keys

import (
	"slices"
	"testing"
	"time"
)

// This is a stored format: every later version must read this value.
const storedAges = "\x01\x05\xe8\x07\x02\x00"

func TestAgesFormat(t *testing.T) {
	if got := EncodeAges([]AgeMark{{5, time.Second + 999*time.Microsecond}, {7, 0}}); string(got) != storedAges {
		t.Errorf("got %q, want %q", got, storedAges)
	}

	want := []AgeMark{{5, time.Second}, {7, 0}}
	if got, err := ParseAges([]byte(storedAges), 8); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}

func TestParseAgesRefusesOtherValues(t *testing.T) {
	for name, value := range map[string][]byte{
		"empty":             nil,
		"text":              []byte("5 1000"),
		"cut off":           []byte(storedAges[:len(storedAges)-1]),
		"a future revision": EncodeAges([]AgeMark{{5, time.Hour}, {8, time.Second}}),
		"falling revisions": EncodeAges([]AgeMark{{5, time.Hour}, {4, time.Second}}),
		"too old":           EncodeAges([]AgeMark{{5, MaxRemember}}),
	} {
		if got, err := ParseAges(value, 8); err == nil {
			t.Errorf("%s: got %v, want an error", name, got)
		}
	}
}
