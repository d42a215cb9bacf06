//go:build system

package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// TestCurlTransfer runs the script under "With curl" in docs/guides/kv.md.
func TestCurlTransfer(t *testing.T) {
	t.Parallel()
	for _, tool := range []string{"curl", "jq"} {
		if _, err := exec.LookPath(tool); err != nil {
			skip.Test(t, "%s is not installed", tool)
		}
	}

	term := openTerminal(t)
	term.send(`./fencelock server --listen-client 127.0.0.1:2379 --listen-peer 127.0.0.1:2380 --listen-http 127.0.0.1:2382 \
	--listen-metrics off --data-dir data &
export FENCELOCK_CLIENT_ENDPOINTS=127.0.0.1:2379`)
	term.awaitReady(1)

	script := docpage.Read(t, "../../docs/guides/kv.md").Blocks(t, "With curl", 1)[0]
	require.NoError(t, os.WriteFile(filepath.Join(term.dir, "transfer.sh"), []byte(term.withFreePorts(script)), 0o600))
	setBalance := func(account, balance string) {
		t.Helper()
		term.paste("./fencelock lock "+account+" -- ./fencelock kv put "+account+" balance "+balance, "")
	}
	transfer := func(id, amount, want string) {
		t.Helper()
		term.paste("bash transfer.sh "+id+" accounts/42 accounts/7 "+amount+" || echo failed", want)
	}

	setBalance("accounts/42", "100")
	setBalance("accounts/7", "0")
	transfer("order-1", "200", "not enough money\n")

	setBalance("accounts/42", "250")
	transfer("order-1", "200", "not enough money\n") // a delayed attempt
	transfer("order-2", "200", "paid\n")
	transfer("order-2", "200", "paid\n") // a retry
	transfer("order-2", "10", "curl: … 422\nfailed\n")
	transfer("order-3", "-10", "failed\n")
	term.paste("./fencelock kv list accounts/ --peek", "LOCK  KEY  VALUE\naccounts/42  balance  50\naccounts/7  balance  200\n")

	setBalance("accounts/7", "damaged")
	transfer("order-4", "10", "…damaged…\nfailed\n")
}
