//go:build unix

package locks

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// What cannot be seen is neither accepted as a reason, nor overlooked in a name.
func TestInvisibleInput(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := clitest.NewClient(t, cluster.Endpoints())
	held := clitest.Lock(t, c, "acct")
	cli := clitest.At(cluster.Endpoint(0))

	for reason, want := range map[string]string{" ": "blank", "\u00a0\u200b": "blank", "a\tb": "replace the tab", "a\nb": "one line"} {
		cli.Run("break", "acct", "-y", "--token", held.Token().String(), "--reason", reason).Want(t, app.ExitUsage, want)
	}
	cli.Run("acquire", "other", "--ttl", "1m", "--reason", " ").Want(t, app.ExitUsage, "--reason is missing")
	require.NoError(t, held.Err())

	out := cli.Run("inspect", "acct ").Want(t, app.ExitOK).Stdout
	if !strings.Contains(out, `lock "acct ": free`) || !strings.Contains(out, "begins or ends with a space") {
		t.Errorf("got %q, want the name in quotes, and a warning about its space", out)
	}
	cli.Run("break", "acct", "-y", "--token", held.Token().String(), "--reason", " it hangs ").Want(t, app.ExitOK)
}
