package yamlfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestRead(t *testing.T) {
	for text, want := range map[string]string{ // a part of the error, or nothing
		"":                             "",
		"# a comment\n":                "",
		"# a header\n---\na: 1\n":      "",
		"%YAML 1.1\n---\na: 1\n...\n":  "",
		"\ufeff---\r\na: 1\r\n":        "",
		"a: 1\n---\n# nothing more\n":  "",
		"a: |\n  ---\n  text\nb: 1\n":  "",
		"---\n# a header\n---\na: 1\n": `remove the "---" before line 4`,
		"a: 1\n---\n---\nb: 2\n":       "before line 4",
		"a: 1\r---\rb: 2\r":            "before line 3",
		"--- {a: 1}\n--- {b: 2}\n":     "before line 2",
		"  a: 1\n---\nb: 2\n":          "before line 3",
		"a: 1\n...\nb: 2\n":            `remove any "..."`,
		"  a: 1\nb: 2\n":               "check the indentation",
		"{a: 1}\n{b: 2}\n":             "goes on after its first YAML document",
		"a: b: c\n":                    "mapping values are not allowed",
		strings.Repeat("#", 101):       "larger than 100 bytes",
	} {
		path := filepath.Join(t.TempDir(), "file.yaml")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))

		got, err := Read(path, nil, 100)
		if want == "" && (err != nil || string(got) != strings.TrimPrefix(text, "\ufeff")) {
			t.Errorf("%q: got %q, %v, want the text", text, got, err)
		}
		if want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: got %v, want an error with %q", text, err, want)
		}
	}
}
