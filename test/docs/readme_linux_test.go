package docs

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
)

// TestReadme follows the README. It skips the first block, because the demo has tests of its own, and "make test" would
// run this test again.
func TestReadme(t *testing.T) {
	text := require.File(t, "../../README.md")
	page := docpage.Parse(text)
	inline := func(code string) string {
		if !strings.Contains(text, "`"+code+"`") {
			t.Errorf("the README no longer says %q", code)
		}
		return code
	}

	_, source, _ := strings.Cut(require.File(t, "../../examples/hello/main.go"), "\n") // without the package comment
	if got := page.Code(t, "Use it", "go"); got != source {
		t.Errorf("got the program\n%s\nwant all of examples/hello:\n%s", got, source)
	}
	hello := buildExample(t, "hello")

	t.Parallel() // after the build, which would starve the members of other tests
	term := openTerminal(t)
	term.startCluster(page.Blocks(t, "Run a cluster", 1)[0])
	term.paste(page.Blocks(t, "See a stale write", 1)[0], page.Output(t, "See a stale write"))
	term.paste(hello, inline("The balance is 30")+"\n")
	term.paste(inline("kill %?m1 %?m2 %?m3")+"; wait", "")

	for _, block := range page.Unused("Try it") {
		t.Errorf("no test runs this block:\n%s", block)
	}
}

// The README's members log only errors, but a reader who has not started all of them must see why nothing happens.
func TestReadmeMembersSayWhomTheyWaitFor(t *testing.T) {
	t.Parallel()
	term := openTerminal(t)
	start := func(name string) { term.send("./fencelock server --config deploy/local/" + name + ".yaml &") }
	wantOnly := func(parts ...string) {
		t.Helper()
		line, before := term.shell.AwaitLine(t, "m1 is waiting for ")
		for _, part := range parts {
			if !strings.Contains(line, term.withFreePorts(part)) || len(before) > 0 {
				t.Fatalf("got %q after %q, want only a line with %q", line, before, parts)
			}
		}
	}

	start("m1")
	wantOnly("127.0.0.1:2480", "127.0.0.1:2580", "needs all of its members")
	start("m2")
	term.shell.AwaitLine(t, term.withFreePorts("m1 is waiting for http://127.0.0.1:2580: "))

	start("m3")
	term.awaitReady(3)
	term.paste("kill %?m1 %?m2 %?m3; wait", "")
	start("m1")
	wantOnly("for m2, m3: ", "needs a majority")
}
