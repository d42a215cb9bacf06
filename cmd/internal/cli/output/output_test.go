package output

import "testing"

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
