package output

import (
	"strings"
	"testing"

	"github.com/mattn/go-runewidth"
)

const twoColumns = "NAME\tOWNER\na\tsomebody with a long name\nlonger\tx\n"

func TestLayOut(t *testing.T) {
	for name, test := range map[string]struct {
		on         Screen
		text, want string
	}{
		"a pipe":       {Screen{}, twoColumns, "NAME     OWNER\na        somebody with a long name\nlonger   x\n"},
		"a terminal":   {Screen{Width: 20}, twoColumns, "NAME     OWNER\na        somebody w…\nlonger   x\n"},
		"a wide one":   {Screen{Width: 200}, "NAME\tB\na\tb\n", "NAME   B\na      b\n"},
		"too narrow":   {Screen{Width: 5}, twoColumns, "NAME     OWNER\na        someb…\nlonger   x\n"},
		"colours":      {Screen{Width: 80, Colors: true}, "NAME\tB\na\tb\n", "\x1b[1mNAME   B\x1b[0m\na      b\n"},
		"text":         {Screen{Width: 10}, "one line that is no table\n", "one line that is no table\n"},
		"two tables":   {Screen{}, "a\tb\n\nlonger\tc\n", "a   b\n\nlonger   c\n"},
		"wide letters": {Screen{}, "日本\tx\nabcd\ty\n", "日本   x\nabcd   y\n"},
		"empty at end": {Screen{}, "a\tb\nc\t\n", "a   b\nc\n"},
		"nothing":      {Screen{}, "", ""},
		"emoji is cut": {Screen{Width: 12}, "🔒🔒🔒🔒🔒🔒\tx\n", "🔒🔒🔒…    x\n"},
		"the widest is": {Screen{Width: 30}, strings.Repeat("a", 40) + "\t" + strings.Repeat("b", 10) + "\n",
			"aaaaaaaaaaaaaaaa…   bbbbbbbbbb\n"},
	} {
		t.Run(name, func(t *testing.T) {
			got := test.on.LayOut(test.text)
			if got != test.want {
				t.Errorf("got\n%q, want\n%q", got, test.want)
			}
			if test.on.Width < 10 || test.on.Colors || name == "text" {
				return
			}
			for line := range strings.Lines(got) {
				if w := runewidth.StringWidth(strings.TrimSuffix(line, "\n")); w > test.on.Width {
					t.Errorf("line %q has %d columns, want at most %d", line, w, test.on.Width)
				}
			}
		})
	}
}

// Different texts look different in a table.
func TestVisible(t *testing.T) {
	for text, want := range map[string]string{
		"":          `""`,
		"a b":       "a b",
		"/w==":      "/w==",
		"\xff":      `"\xff"`,
		`"\xff"`:    `"\"\\xff\""`,
		"\x1b[31m":  `"\x1b[31m"`,
		"tab\there": `"tab\there"`,
		"ü🔒":        "ü🔒",
	} {
		if got := Visible(text); got != want {
			t.Errorf("Visible(%q) = %s, want %s", text, got, want)
		}
	}
}

func TestSafeValue(t *testing.T) {
	for value, want := range map[string]string{
		"":           "",
		"text":       "text\n",
		"text\n":     "text\n",
		"a\n\tb\n\n": "a\n\tb\n\n",
		"\x1b[2J":    "\"\\x1b[2J\"\n",
		"\xff":       "\"\\xff\"\n",
	} {
		if got := SafeValue([]byte(value)); got != want {
			t.Errorf("SafeValue(%q) = %q, want %q", value, got, want)
		}
	}
}

func TestCount(t *testing.T) {
	for n, want := range map[int]string{0: "0 locks", 1: "1 lock", 2: "2 locks"} {
		if got := Count(n, "lock"); got != want {
			t.Errorf("Count(%d) = %q, want %q", n, got, want)
		}
	}
}
