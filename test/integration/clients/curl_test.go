//go:build system

package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
)

// TestHTTPGuide runs the blocks of docs/guides/http.md, and the one for HTTP in docs/guides/kv.md. It replaces only the member's address.
func TestHTTPGuide(t *testing.T) {
	t.Parallel()
	need(t, "curl")
	need(t, "jq")

	member, err := sharedRig(t).startCluster(clusterConfig{})
	require.NoError(t, err)
	defer member.close()
	read := func(name string) *docpage.Page {
		return docpage.Parse(strings.ReplaceAll(require.File(t, "../../../docs/guides", name), "http://127.0.0.1:2382", member.HTTP[0]))
	}
	page := read("http.md")
	block := func(title string) string { return page.Blocks(t, title, 1)[0] }

	dir := t.TempDir()
	// A stalled member answers 503, so let curl retry.
	require.NoError(t, os.WriteFile(filepath.Join(dir, ".curlrc"), []byte("retry = 6\n"), 0o600))
	address, _, _ := strings.Cut(block("Acquire a lock"), "\n")
	prelude := address + "\n"

	// run runs commands. All must succeed, and the output must contain each text in want.
	run := func(commands string, want ...string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 2*testTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, "sh", "-ec", prelude+commands)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir}
		cmd.WaitDelay = time.Second

		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", commands, err, out)
		}
		for _, text := range want {
			if !strings.Contains(string(out), text) {
				t.Errorf("%s: got %s, want it to contain %s", commands, out, text)
			}
		}
	}
	const readBalance = `
		T="Fencing-Token: $(curl -fsS -X POST "$F/locks/accounts/42?ttl=60" | jq -r .sequencer)"
		echo "balance $(curl -fsS -H "$T" "$F/kv/accounts/42?key=balance")."
		curl -fsS -H "$T" -X DELETE "$F/locks/accounts/42"`

	run(block("Acquire a lock")+readBalance, `"sequencer":"accounts/42#`, `"status":409`, "balance 100.")
	run(block("Retry safely")+readBalance, `"sequencer":"accounts/42#`, "balance 100.")
	run(block("Change the TTL"), `"ttl":3600`, `"ttl":30}`, `"status":412`)
	run(read("kv.md").Blocks(t, "Over HTTP", 1)[0]+`echo "$R" | grep -E ': [0-9]+$'`+readBalance, "balance 110.")

	run(`curl -fsS "$F/locks"`, `"locks":[]`)

	if unused := page.Unused("Connect from another machine"); len(unused) > 0 { // TestGuidesInProduction runs that one
		t.Errorf("no test runs these blocks: %q", unused)
	}
}
