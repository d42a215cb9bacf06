//go:build long

package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// events returns what "go test -json" prints for a package with these tests, beside a package without any.
func events(t *testing.T, tests string) []byte {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod":      "module " + module + "sample\n",
		"a/a_test.go": "package a\nimport (\"os\"; \"testing\")\nvar _ = os.Exit\n" + tests,
		"empty/e.go":  "package empty\n",
	} {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}

	out, _ := exec.Command("go", "test", "-C", dir, "-json", "-vet=off", "./...").Output() // many of them fail
	return out
}

func TestSummarize(t *testing.T) {
	const passes = "func TestA(t *testing.T) { t.Log(`noise`) }\n"
	for name, c := range map[string]struct {
		tests string
		ok    bool
		want  []string
	}{
		"skips": {
			passes + "func TestB(t *testing.T) { t.Log(`noise`); t.Skip(`no Redis`) }\nfunc TestC(t *testing.T) { t.Skip(`no Redis`) }",
			true,
			[]string{"ok  \tsample/a", "Skipped:\n    2  no Redis\nthe note\n", "tested: 1.", "OK: 1 passed, 0 failed, 2 skipped\n"},
		},
		"a subtest fails": {
			passes + "func TestB(t *testing.T) { t.Run(`x`, func(t *testing.T) { t.Error(`got 1, want 2`) }) }",
			false,
			[]string{"got 1, want 2", "above):\n  ./sample/a TestB/x\nthe note", "FAILED: 1 passed, 1 failed, 0 skipped\n"},
		},
		"the process dies": {
			passes + "func TestB(t *testing.T) { println(`last words`); os.Exit(3) }",
			false,
			[]string{"last words", "  ./sample/a TestB\n", "FAILED: 1 passed, 1 failed"},
		},
		"TestMain fails": {
			passes + "func TestMain(m *testing.M) { m.Run(); println(`a goroutine leaks`); os.Exit(1) }",
			false,
			[]string{"a goroutine leaks", "  ./sample/a\n", "FAILED: 1 passed, 1 failed"},
		},
		"it does not compile": {
			"func TestA(t *testing.T) { missing() }",
			false,
			[]string{"undefined: missing", "  ./sample/a\n"},
		},
		"nothing runs": {
			"func TestA(t *testing.T) { t.SkipNow() }",
			false,
			[]string{"no reason given", "FAILED: 0 passed"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			if ok := summarize(&out, bytes.NewReader(events(t, c.tests)), "the note"); ok != c.ok {
				t.Errorf("got success %t, want %t", ok, c.ok)
			}

			got := out.String()
			for _, want := range c.want {
				if !strings.Contains(got, want) {
					t.Errorf("got:\n%s\nwant it to contain %q", got, want)
				}
			}
			if strings.Contains(got, "noise") || strings.Contains(got, "empty") {
				t.Errorf("got:\n%s\nwant nothing from tests that did not fail, or from packages without tests", got)
			}
		})
	}
}

func TestRunThatIsCutShortFails(t *testing.T) {
	all := events(t, "func TestA(t *testing.T) {}")
	lastEvent := bytes.LastIndex(all, []byte(`"Action":"pass"`))

	var out strings.Builder
	ok := summarize(&out, bytes.NewReader(all[:lastEvent]), "")
	if ok || !strings.Contains(out.String(), "INTERRUPTED: 1 passed, 0 failed") {
		t.Errorf("got success %t and:\n%s\nwant an interruption", ok, &out)
	}
}
