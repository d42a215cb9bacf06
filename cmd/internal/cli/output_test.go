//go:build unix

package cli

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
)

func TestTableFitsTheTerminal(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	name := "a/very/long/" + strings.Repeat("name/", 20) + "of/a/lock"
	clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), name)
	seen, _ := clitest.OnTerminal(t, cluster.Endpoint(0), "", nil, "locks")
	if !strings.HasPrefix(seen, output.Bold+"NAME ") || !strings.Contains(seen, "\n"+name+"\n") {
		t.Errorf("on the screen %q, want a bold header and the whole name on a line of its own", seen)
	}
	for _, env := range []string{"NO_COLOR=1", "TERM=dumb"} {
		if seen, _ := clitest.OnTerminal(t, cluster.Endpoint(0), "", []string{env}, "locks"); strings.Contains(seen, "\x1b") {
			t.Errorf("with %s: %q, want no colours", env, seen)
		}
	}
	out := clitest.At(cluster.Endpoint(0)).Run("locks").Want(t, app.ExitOK).Stdout
	if !strings.Contains(out, name) || strings.Contains(out, "\x1b") {
		t.Errorf("in a pipe: %q, want the whole name and no colours", out)
	}
}

func TestErrorOnATerminal(t *testing.T) {
	seen, code := clitest.OnTerminal(t, "127.0.0.1:1", "", nil, "locks", "a//b")
	if code != app.ExitUsage || !strings.HasPrefix(seen, output.Red+"fencelock:"+output.Plain+" ") {
		t.Errorf("exit code %d, on the screen %q, want 2 and a red name", code, seen)
	}
}
