package diagnose

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/texts"
)

// Other users choose the names in the commands that an operator is told to paste.
func TestShellReadsQuotedWordsBack(t *testing.T) {
	words := append(texts.All(3, "a", "'", `"`, `\`, " ", "$", "\n"), "")
	for _, b := range texts.Bytes()[1:128] {
		words = append(words, b, b+"a", "a"+b+"a")
	}

	var script strings.Builder
	for _, word := range words {
		script.WriteString(`printf '%s\0' ` + ShellQuote(word) + " end\n")
	}
	shell := exec.CommandContext(t.Context(), "sh", "-c", script.String())
	shell.Dir = t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(shell.Dir, "a"), nil, 0o600)) // for an unquoted wildcard to match

	rest := string(require.Must(shell.Output())(t))
	for _, want := range words {
		var got string
		got, rest, _ = strings.Cut(rest, "\x00end\x00")
		if got != want {
			t.Fatalf("%s: got %q, want %q", ShellQuote(want), got, want)
		}
	}
}
