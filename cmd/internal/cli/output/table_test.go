package output

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestLayOut(t *testing.T) {
	const claims = "NAME\tTOKEN\tOWNER\na\t1798261090000001\tci-runner\nlonger\t7\t-\n"
	optional := strings.Replace(claims, "OWNER", Optional("OWNER"), 1)
	long := strings.Repeat("x", 50)
	for name, test := range map[string]struct {
		on         Screen
		text, want string
	}{
		"a pipe": {Screen{}, optional,
			"NAME     TOKEN              OWNER\na        1798261090000001   ci-runner\nlonger   7                  -\n"},
		"narrow gaps": {Screen{Width: 35}, claims,
			"NAME    TOKEN             OWNER\na       1798261090000001  ci-runner\nlonger  7                 -\n"},
		"a column goes below": {Screen{Width: 34}, claims,
			"NAME    TOKEN\na       1798261090000001\n  owner: ci-runner\nlonger  7\n"},
		"an optional column is left out": {Screen{Width: 34}, optional,
			"NAME    TOKEN\na       1798261090000001\nlonger  7\n(no room for OWNER; add \"| cat\" to\n see all)\n"},
		"a long name goes above": {Screen{Width: 40}, "NAME\tB\n" + long + "\t1\na\t2\n",
			"NAME  B\n" + long + "\n      1\na     2\n"},
		"a long cell goes below": {Screen{Width: 60}, "NAME\tOWNER\tNOTE\na\t" + long + "\t1\nb\tme\t2\n",
			"NAME  OWNER  NOTE\na            1\n  owner: " + long + "\nb     me     2\n"},
		"a long optional cell is cut": {Screen{Width: 20}, "KEY\t" + Optional("VALUE") + "\nk\t" + long + "\n",
			"KEY  VALUE\nk\n  value: xxxxxxxxxx…\n"},
		"an extra column goes first": {Screen{Width: 60}, "NAME\t" + OmitIfNarrow("A") + "\t" + OmitIfNarrow("B") + "\n" + long + "\t1\tseconds\n",
			"NAME" + strings.Repeat(" ", 48) + "A\n" + long + "  1\n(no room for B; add \"| cat\" to see all)\n"},
		"no room at all": {Screen{Width: 1}, "A\tB\nab\tcd\n", "A\nab\n  b: cd\n"},
		"no header":      {Screen{Width: 20}, "error\tthe disk is full again\n", "error   the disk is\n        full again\n"},
		"colors":         {Screen{Width: 80, Colors: true}, "NAME\tB\na\tb\n", "\x1b[1mNAME   B\x1b[0m\na      b\n"},
		"a finding":      {Screen{Width: 14}, "! one line that is no table\n", "! one line\n  that is no\n  table\n"},
		"two tables":     {Screen{}, "a\tb\n\nlonger\tc\n", "a   b\n\nlonger   c\n"},
		"wide letters":   {Screen{}, "日本\tx\nabcd\ty\n", "日本   x\nabcd   y\n"},
		"empty at end":   {Screen{}, "a\tb\nc\t\n", "a   b\nc\n"},
		"nothing":        {Screen{}, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			require.NoError(t, test.on.LayOut(&out, test.text))
			if got := out.String(); got != test.want {
				t.Errorf("got\n%s\nwant\n%s", got, test.want)
			}
		})
	}
}

func TestWrap(t *testing.T) {
	for line, want := range map[string]string{
		Red + "one two three four" + Plain:     Red + "one two three four" + Plain,
		"one two three four five six":          "one two three four\n  five six",
		"one abcdefghijklmnopqrstuvwxyz b":     "one\nabcdefghijklmnopqrstuvwxyz\n  b",
		`for more, see "fencelock help"`:       "for more, see\n  \"fencelock help\"",
		`a lone " does not join the words`:     "a lone \" does not\n  join the words",
		"export FENCELOCK_TLS_DIR=certs":       "export FENCELOCK_TLS_DIR=certs",
		"run: fencelock break a --token 12345": "run:\nfencelock break a --token 12345",
		"  fencelock server --name a --join b": "  fencelock server --name a --join b",
	} {
		if got := Wrap(line, 20, 2); got != want {
			t.Errorf("Wrap(%q) = %q, want %q", line, got, want)
		}
	}
}
