package shell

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
		script.WriteString(`printf '%s\0' ` + Quote(word) + " end\n")
	}
	shell := exec.CommandContext(t.Context(), "sh", "-c", script.String())
	shell.Dir = t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(shell.Dir, "a"), nil, 0o600)) // for an unquoted wildcard to match

	rest := string(require.Must(shell.Output())(t))
	for _, want := range words {
		var got string
		got, rest, _ = strings.Cut(rest, "\x00end\x00")
		if got != want {
			t.Fatalf("%s: got %q, want %q", Quote(want), got, want)
		}
	}
}

func TestCommand(t *testing.T) {
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"orders/1", "a b"}, "fencelock kv get orders/1 'a b' --peek"},
		{[]string{"orders/1#33", "#"}, "fencelock kv get orders/1#33 '#' --peek"},
		{[]string{"-dash", "key"}, "fencelock kv get --peek -- -dash key"},
		{[]string{"lock", "-key"}, "fencelock kv get --peek -- lock -key"},
		{[]string{"a\u200b1", "'\x1b\\"}, `fencelock kv get $'a\342\200\2131' $'\047\033\134' --peek`},
	} {
		if got := Command("kv get", c.args, "--peek"); got != c.want {
			t.Errorf("%q: got %s, want %s", c.args, got, c.want)
		}
	}
}
