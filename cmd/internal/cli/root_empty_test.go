package cli

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

// An empty result says on standard error what was looked for, and leaves standard output to programs.
func TestEmptyResultsNameTheirPrefix(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := clitest.At(cluster.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m")
	clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "orders/1")

	for args, want := range map[string]string{
		"locks ordres/":                   `no lock or semaphore is held under the prefix "ordres/"`,
		"locks list":                      `run "fencelock locks"`,
		"locks --namespace other/":        `in the namespace "other/"`,
		"jobs cron/":                      `no job has run under the prefix "cron/"`,
		"jobs list":                       `run "fencelock jobs"`,
		"inspect list":                    `run "fencelock locks"`,
		"semaphore ls":                    `run "fencelock locks"`,
		"kv list orders/1 --peek":         `the lock "orders/1" has no records`,
		"kv list orders/1 total --peek":   `under the prefix "total"`,
		"kv list orders --peek":           `for the locks under it, list "orders/"`,
		"kv list orders/ total --peek":    `no lock under orders/ has records whose keys begin with "total"`,
		"kv list --peek":                  `no lock has records`,
		"store usage ordres/":             `under the prefix "ordres/"`,
		"store purge --prefix ordres/ -y": `under the prefix "ordres/"`,
		"store purge ordres -y":           `for the name "ordres"`,
	} {
		c.Run(strings.Fields(args)...).Want(t, app.ExitOK, want)
		clitest.Decode(t, c.Run(strings.Fields(args+" -o json")...).Want(t, app.ExitOK, want).Stdout)
	}

	history := c.Run("history", "ordres/", "-o", "json").Want(t, app.ExitOK, "the locks under ordres/")
	for line := range strings.Lines(history.Stdout) {
		clitest.Decode(t, line)
	}

	c.Run("locks", "orders/").Want(t, app.ExitOK)
	c.Run("jobs").Want(t, app.ExitOK)
}

func TestGuessedVerbsPointToTheCommand(t *testing.T) {
	t.Parallel()
	wantRefused(t, []invalidLine{
		{"member list", `"fencelock status"`},
		{"member list -w table", `"fencelock status"`},
		{"unlock orders", `"fencelock release"`},
		{"unlock orders --force", `"fencelock break"`},
		{"list", `"fencelock locks"`},
		{"auth user list", `"fencelock auth list"`},
		{"release orders", "fencelock break orders --token TOKEN"},
		{"renew orders", "fencelock inspect orders"},
		{"check orders", "fencelock inspect orders"},
	})
}
