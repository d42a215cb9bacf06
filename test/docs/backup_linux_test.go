//go:build long

package docs

import (
	"context"
	"maps"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// TestBackUpWithCron runs the crontab of backup.md as cron would, and looks for the series that the backup alerts select.
func TestBackUpWithCron(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.shell("a", "fencelock cert create --peers a.example:2380 --client root")
	s.startMembers("fencelock server --tls-dir fencelock-certs --auth-admins root", "a")
	for _, file := range []string{"ca.pem", "root.pem", "root.key"} {
		s.copy("fencelock-certs/"+file, "d", "tls")
	}

	crontab := docpage.Read(t, "../../docs/operations/backup.md").Blocks(t, "Back up with cron", 1)[0]
	crontab = strings.NewReplacer("/usr/local/bin", "$PATH", ",b.example:2379,c.example:2379", "",
		"/etc/fencelock-backup/tls", "tls", "/var/lib/fencelock-backup", "backups").Replace(crontab)
	variables, command, hourly := strings.Cut(crontab, "\n17 * * * * ")
	if !hourly || strings.Contains(command, "%") { // cron ends a command at a percent sign
		t.Fatalf("got the crontab\n%s\nwant an hourly command without %%", crontab)
	}
	variables = "set -a\n" + variables + "\n"

	// The directory is missing. A backup that has failed must not silence the alerts.
	s.shell("d", variables+"! {\n"+command+"}", "create it first")
	if out := s.shell("d", variables+"fencelock jobs"); strings.Contains(out, "fencelock/backup") {
		t.Errorf("got the jobs\n%s\nwant no record of a backup that has failed", out)
	}

	s.shell("d", "mkdir backups")
	for range 2 {
		if out := s.shell("d", variables+command); out != "" {
			t.Errorf("got %q, want no output, which cron would mail", out)
		}
	}
	s.shell("d", "set -- backups/*; test $# = 2; fencelock snapshot verify $2", "CLUSTER")

	alerts := require.File(t, "../../deploy/prometheus/alerts.yaml")
	for _, alert := range []string{"FencelockBackupFailing", "FencelockBackupMissing"} {
		series := regexp.MustCompile(alert + `\s+expr: .* \(?(\w+\{.*?\})`).FindStringSubmatch(alerts)
		if series == nil {
			t.Fatalf("found no series in the alert %s", alert)
		}
		require.Eventually(t, program.Timeout, 100*time.Millisecond, "the member reports "+series[1], func() bool {
			return strings.Contains(s.monitor("a", "/metrics"), "\n"+series[1]+" ")
		})
	}
}

// TestBringBackOneAccount follows backup.md with a secured cluster. It replaces only the ports of the copy.
func TestBringBackOneAccount(t *testing.T) {
	t.Parallel()
	ctx, s := t.Context(), newSite(t)
	s.shell("a", "fencelock cert create --peers a.example:2380 --client root")
	s.startMembers("fencelock server --tls-dir fencelock-certs --auth-admins root", "a")
	s.exports = "export FENCELOCK_CLIENT_ENDPOINTS=a.example:2379 FENCELOCK_TLS_DIR=fencelock-certs\n"

	certs := filepath.Join(s.dir, "a", "fencelock-certs")
	c := require.Must(client.New(client.Config{
		Endpoints: []string{s.address("a") + s.ports[":2379"]}, RequestTimeout: program.Timeout,
		TLSFiles: client.TLSFiles{CACert: certs + "/ca.pem", Cert: certs + "/root.pem", Key: certs + "/root.key"},
	}))(t)
	defer c.Close()
	wantRecords := func(want map[string]string) {
		t.Helper()
		got := map[string]string{}
		for r, err := range c.PeekAll(locktest.Bounded(t), "accounts/") {
			require.NoError(t, err)
			got[r.Lock+" "+r.Key] = string(r.Value)
		}
		if !maps.Equal(got, want) {
			t.Errorf("got the records %q, want %q", got, want)
		}
	}

	const commit = "fencelock lock accounts/42 accounts/43 -- fencelock kv commit "
	s.shell("a", commit+"put accounts/42 balance 100 put accounts/42 name Ann put accounts/43 balance 5")
	s.shell("a", "fencelock snapshot save backup.db")
	s.shell("a", commit+"del accounts/42 name put accounts/42 note new put accounts/43 balance 6")
	withdraw := func() kv.Outcome {
		req := kv.Request{ID: "withdrawal", Lock: "accounts/42", Remember: time.Hour}
		return require.Must(c.UpdateOnce(ctx, []string{req.Lock}, req, func(_ context.Context, txs kv.Txs) ([]byte, error) {
			return []byte("paid"), txs.Of(req.Lock).Put("balance", []byte("0"))
		}))(t)
	}
	withdraw()

	_, clientPort, _ := strings.Cut(clustertest.FreeAddress(t), ":")
	_, peerPort, _ := strings.Cut(clustertest.FreeAddress(t), ":")
	ports := strings.NewReplacer(":12379", ":"+clientPort, ":12380", ":"+peerPort)
	text := ports.Replace(require.File(t, "../../docs/operations/backup.md"))
	blocks := docpage.Parse(text).Blocks(t, "Bring back one account", 4)

	const ownMachine = "unset FENCELOCK_SERVER_NAME FENCELOCK_SERVER_ADVERTISE_PEER\n"
	start := strings.Replace(blocks[0], "fencelock server", "exec fencelock server", 1)
	member := program.StartCommand(t, s.command(ctx, "a", s.exports+ownMachine+start))
	member.AwaitLine(t, "ready ")
	s.shell("a", blocks[1])
	member.Stop(t, syscall.SIGINT)

	s.shell("a", "! "+strings.Replace(blocks[2], " --overwrite", "", 1), "nothing was written")
	s.shell("a", blocks[2], "1 record created, 1 replaced")
	if outcome := withdraw(); !outcome.Repeat || string(outcome.Result) != "paid" {
		t.Errorf("got %+v for a request from after the snapshot, want a repeat with its result", outcome)
	}
	want := map[string]string{
		"accounts/42 balance": "100", "accounts/42 name": "Ann", "accounts/42 note": "new", "accounts/43 balance": "6",
	}
	wantRecords(want)

	s.shell("a", blocks[3])
	delete(want, "accounts/42 note")
	wantRecords(want)
}
