package input

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/windows"
)

// rounds is how many inputs each property is tried with.
const rounds = 3000

func seeded() *rand.Rand { return rand.New(rand.NewPCG(1, 2)) }

// jumble joins up to eight random pieces.
func jumble(r *rand.Rand, pieces ...string) (text string) {
	for range r.IntN(9) {
		text += pieces[r.IntN(len(pieces))]
	}
	return text
}

func TestDurationAddsItsUnits(t *testing.T) {
	r := seeded()
	for range rounds {
		days, tenths, hours, ms := r.IntN(100_000), r.IntN(10), r.IntN(50), r.IntN(5000)
		whole := time.Duration(days) * 24 * time.Hour
		for text, want := range map[string]time.Duration{
			fmt.Sprintf("%dd", days):                    whole,
			fmt.Sprintf("0%d.%dd", days, tenths):        whole + time.Duration(tenths)*144*time.Minute,
			fmt.Sprintf("-%dd%dh", days, hours):         -whole - time.Duration(hours)*time.Hour,
			fmt.Sprintf("+%dd%dh%dms", days, hours, ms): whole + time.Duration(hours)*time.Hour + time.Duration(ms)*time.Millisecond,
		} {
			if got, err := Duration(text); got != want || err != nil {
				t.Fatalf("Duration(%q) = %v, %v; want %v", text, got, err, want)
			}
		}
	}
}

// Without days, Duration agrees with package time. With days, it accepts only what that package accepts with hours.
func TestDurationExtendsPackageTime(t *testing.T) {
	r := seeded()
	for range 10 * rounds {
		text := jumble(r, "0", "1", "25", "25", ".", "-", " ", "d", "d", "h", "m", "s")
		got, err := Duration(text)
		want, wantErr := time.ParseDuration(strings.ReplaceAll(text, "d", "h"))
		if strings.Contains(text, "d") {
			if err == nil && (wantErr != nil || got.Abs() < want.Abs()) {
				t.Fatalf("Duration(%q) = %v, but with hours it is %v, %v", text, got, want, wantErr)
			}
		} else if got != want || (err == nil) != (wantErr == nil) {
			t.Fatalf("Duration(%q) = %v, %v; want %v, %v", text, got, err, want, wantErr)
		}
	}

	for _, text := range []string{"15", "d", "1d12", "1d0", "1d-1h", "1w", "106752d", "106751d24h", "213504d"} {
		if got, err := Duration(text); err == nil {
			t.Errorf("Duration(%q) = %v, want an error", text, got)
		}
	}
}

func TestLeadingZerosChangeNoInteger(t *testing.T) {
	r := seeded()
	for range rounds {
		want := int64(r.Uint64()) >> r.IntN(64)
		text := fmt.Sprintf("%0*d", r.IntN(25), want)
		if got, err := Integer(text); got != want || err != nil {
			t.Fatalf("Integer(%q) = %d, %v; want %d", text, got, err, want)
		}
	}

	for text, want := range map[string]int64{"1_000": 1000, "0_123": 123, "0x7b": 123, "0o17": 15} {
		if got, err := Integer(text); got != want || err != nil {
			t.Errorf("Integer(%q) = %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "1,000", "1.000", "1e3", "1 000", "9223372036854775808"} {
		if got, err := Integer(text); err == nil {
			t.Errorf("Integer(%q) = %d, want an error", text, got)
		}
	}
}

func TestHostsSurviveAnySeparator(t *testing.T) {
	r := seeded()
	separators := []string{",", ", ", " ,", " ", "\t", "\r\n", ",\n  "}
	for range rounds {
		text, want := "a:1", []string{"a:1"}
		for i := range r.IntN(4) {
			want = append(want, fmt.Sprintf("[::%d]:2379", i))
			text += separators[r.IntN(len(separators))] + want[i+1]
		}
		if got := Hosts(text); !slices.Equal(got, want) {
			t.Fatalf("Hosts(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestTextIsTheSameInEachEncoding(t *testing.T) {
	r := seeded()
	for range rounds / 10 {
		text := jumble(r, "a", "ü", "鍵", "🔒", "\n", "\x00")
		want := strings.ReplaceAll(text, "\n", "\r\n")
		for encoding, saved := range windows.Encodings(text) {
			got, err := io.ReadAll(Text(iotest.OneByteReader(strings.NewReader(saved))))
			if string(got) != want || err != nil {
				t.Fatalf("%s: got %q, %v; want %q", encoding, got, err, want)
			}
			if got := Decode([]byte(saved)); string(got) != want {
				t.Fatalf("%s: Decode returns %q, want %q", encoding, got, want)
			}
		}

		unmarked := []byte(jumble(r, "a", "\x00", "\xff", "\xef\xbb", "\r\n")) // so that a caller can refuse what is not UTF-8
		if got := Decode(unmarked); !bytes.Equal(got, unmarked) {
			t.Fatalf("Decode(%q) = %q, want no change", unmarked, got)
		}
	}
}

func TestPath(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", "/home/ann/")
	require.NoError(t, os.MkdirAll(filepath.Join("~", "old"), 0o700))

	for text, want := range map[string]string{
		"": "", "~/fl": "/home/ann/fl", "~/a b/": "/home/ann/a b", "./~/old": "./~/old", "a/~/b": "a/~/b", "~draft.db": "~draft.db",
		"./-": "./-", "/srv/$x": "/srv/$x",
	} {
		if got, err := Path(text); got != want || err != nil {
			t.Errorf("Path(%q) = %q, %v; want %q", text, got, err, want)
		}
	}

	for text, want := range map[string]string{
		"~/old": "write ./~/old", "~bob/fl": "~USER", "$HOME/fl": "variables", "${STATE}": "variables", `%APPDATA%\fl`: "variables",
		"-": "./-", "/srv/fl\r": "line endings",
	} {
		if got, err := Path(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Path(%q) = %q, %v; want an error with %q", text, got, err, want)
		}
	}

	t.Setenv("HOME", "")
	if got, err := Path("~/fl"); err == nil {
		t.Errorf("without a home directory: got %q, want an error", got)
	}
}
