package locks

import (
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

// completions returns the words that a shell would offer, without descriptions, and the
// directive about files: ":4" for none.
func completions(t *testing.T, c clitest.Caller, args ...string) (words []string, directive string) {
	t.Helper()
	r := c.Run(append([]string{"__complete"}, args...)...)
	if r.Code != app.ExitOK {
		t.Fatalf("%q: exit code %d, %s", args, r.Code, r.Stderr)
	}
	for line := range strings.Lines(r.Stdout) {
		word, _, _ := strings.Cut(strings.TrimSpace(line), "\t")
		words = append(words, word)
	}
	return words[:len(words)-1], words[len(words)-1]
}

func TestCompletionFromTheCluster(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c := clitest.NewClient(t, cluster.Endpoints())
	held := clitest.Lock(t, c, "acct/1")
	clitest.Lock(t, c, "acct/2")
	clitest.Lock(t, c, "jobs")
	if _, err := c.LockShared(clitest.Context(t), "acct/s"); err != nil {
		t.Fatal(err)
	}
	token := held.Token().String()
	for _, test := range []struct{ args, want, directive string }{
		{"lock |", "acct/1 acct/2 acct/s jobs", ":4"},
		{"lock acct/|", "acct/1 acct/2 acct/s", ":4"},
		{"lock acct/1 acct/|", "acct/2 acct/s", ":4"},
		{"lock acct/1 -- |", "", ":0"},
		{"locks j|", "jobs", ":4"},
		{"inspect acct/|", "acct/1 acct/2 acct/s", ":4"},
		{"inspect acct/1 |", "", ":4"},
		{"watch acct//|", "", ":4"},
		{"break acct/1 --token |", token, ":4"},
		{"break --token |", "", ":4"},
		{"check acct/1|", "acct/1#" + token, ":4"},
		{"check acct/s|", "", ":4"},
		{"kv get j|", "jobs", ":4"},
		{"kv get jobs |", "", ":4"},
		{"locks -o |", "table json yaml", ":4"},
		{"server --log-level |", "debug info warn error", ":4"},
		{"server --defrag |", "off", ":4"},
		{"completion |", "bash zsh fish", ":4"},
		{"config |", "show validate", ":4"},
	} {
		args := strings.Split(strings.TrimSuffix(test.args, "|"), " ")
		words, directive := completions(t, clitest.At(cluster.Endpoint(0)), args...)
		if got := strings.Join(words, " "); got != test.want || directive != test.directive {
			t.Errorf("%s: %q %s, want %q %s", test.args, got, directive, test.want, test.directive)
		}
	}
	r := clitest.At(cluster.Endpoint(0)).Run("__complete", "inspect", "acct/1")
	if !strings.Contains(r.Stdout, "acct/1\ttester\n") {
		t.Errorf("%q, want the holder as a description", r.Stdout)
	}
}

// Without a cluster, or with invalid settings, there are no completions and no errors,
// and the command returns quickly.
func TestCompletionWithoutACluster(t *testing.T) {
	t.Parallel()
	start := time.Now()
	for _, c := range []clitest.Caller{clitest.At(clitest.DeadEndpoint), clitest.At("nonsense"),
		clitest.At(clitest.DeadEndpoint).With("FENCELOCK_CLIENT_USER=u", "FENCELOCK_CLIENT_PASSWORD=p")} {
		r := c.Run("__complete", "lock", "")
		if r.Code != app.ExitOK || r.Stdout != ":4\n" || strings.Contains(r.Stderr, "fencelock:") {
			t.Errorf("exit code %d, %q, standard error %q; want nothing offered", r.Code, r.Stdout, r.Stderr)
		}
	}
	if took := time.Since(start); took > 8*completionTimeout {
		t.Errorf("took %v, want at most %v each", took, completionTimeout)
	}
}
