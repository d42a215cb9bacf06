package docs

import (
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
)

// TestStorePage runs the commands of docs/guides/kv.md. test/rules says what checks its other blocks.
func TestStorePage(t *testing.T) {
	t.Parallel()
	page := docpage.Read(t, "../../docs/guides/kv.md")
	term := openTerminal(t, "FENCELOCK_CLIENT_ENDPOINTS="+clustertest.Start(t, 1).Endpoint(0))

	term.paste(page.Blocks(t, "From the command line", 1)[0], page.Output(t, "From the command line"))
}
