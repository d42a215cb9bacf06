//go:build release

package deploy

import (
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
)

// wantRestored saves and restores a cluster with a runbook's commands, and checks the records, the tokens and the logs.
// The fencelock function runs a command against the cluster. The commands under a lock are fencelock too, because the image
// contains no other program.
func wantRestored(t *testing.T, fencelock func(args string) string, save, restore func(), logs func() []string) {
	t.Helper()
	write := func(value string) { fencelock("lock orders -- fencelock kv put orders state " + value) }
	token := func() int64 {
		found := regexp.MustCompile(`"token": "(\d+)"`).FindStringSubmatch(fencelock("lock orders -- fencelock inspect orders -o json"))
		if found == nil {
			t.Fatal("inspect shows no token")
		}
		token, err := strconv.ParseInt(found[1], 10, 64)
		require.NoError(t, err)
		return token
	}

	write("saved")
	save()
	write("lost")
	before := token()

	restore()

	if got := fencelock("lock orders -- fencelock kv get orders state"); got != "saved" {
		t.Errorf("got the record %q, want the one in the snapshot", got)
	}
	if after := token(); after <= before {
		t.Errorf("got the token %d after %d, want a higher one", after, before)
	}

	for _, log := range logs() {
		if !strings.Contains(log, "starting a cluster restored from a snapshot") || strings.Contains(log, "open to other users") {
			t.Errorf("got this log, want a restore in it, and no warning about the directory:\n%s", log)
		}
	}
}

func containerLog(t *testing.T, id string) string {
	t.Helper()
	return mustRun(t, "sh", "-c", `docker logs "$0" 2>&1`, id)
}

// TestCompose starts the cluster of the installation guide, and follows each procedure for Compose on it.
func TestCompose(t *testing.T) {
	needDocker(t)
	page := manual(t)
	outside := newHost(t)
	c := startContainers(t, outside)

	env := append(slices.Clone(c.env), "FENCELOCK_CLIENT_ENDPOINTS="+strings.Join(c.endpoints(), ","))
	dir := t.TempDir()
	files := strings.NewReplacer("backup.db", filepath.Join(dir, "backup.db"), "survivor.", filepath.Join(dir, "survivor."))
	shell := func(script string) string { return outside.shell(t, env, files.Replace(script)) }

	h := newHolder(t, c)
	c.wantRefused(t, h)
	h.write(t, "replacement of a member", func() {
		shell(page.Blocks(t, "Replace a member with Compose", 1)[0])
		c.awaitHealth(t, "m3")
	})

	restore := strings.Join(page.Blocks(t, "Restore with Compose", 2), "")
	wantRestored(t,
		func(args string) string { return shell("fencelock " + args) },
		func() { h.write(t, "snapshot", func() { shell(page.Blocks(t, "Take a snapshot", 1)[0]) }) },
		func() { shell(restore) },
		func() (logs []string) {
			for _, member := range members {
				logs = append(logs, containerLog(t, c.id(t, member)))
			}
			return logs
		})
	require.Eventually(t, testTimeout, poll, "the holder has lost its lock", func() bool { return h.lock.Err() != nil })

	shell("fencelock lock orders --endpoints " + c.endpoints()[0] + " -- fencelock kv put orders state survived")
	mustRun(t, "docker", "kill", c.id(t, members[0])) // its last writes may be only in its log
	for _, member := range members[1:] {
		mustRun(t, "docker", "rm", "--force", c.id(t, member))
		mustRun(t, "docker", "volume", "rm", c.project+"_"+member)
	}
	shell(page.Blocks(t, "Restore from the last survivor", 4)[3] + "mv survivor.db backup.db\n" + restore)
	if got := shell("fencelock lock --try orders -- fencelock kv get orders state"); got != "survived" {
		t.Errorf("got the record %q, want the survivor's", got)
	}
}

// The runbooks delete volumes only for a snapshot that can be restored, and their floor fits tokens that are ahead of the clock.
func TestRunbooksTryTheRestoreFirst(t *testing.T) {
	program, _ := compile(t)
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	cfg.TokenFloor = cluster.MaxFloor
	member, err := cluster.Start(t.Context(), cfg)
	require.NoError(t, err)
	defer member.Close()

	dir := t.TempDir()
	mustRun(t, program, "--endpoints", cfg.ListenClient[0], "snapshot", "save", filepath.Join(dir, "backup.db"))

	for _, block := range []string{
		docpage.Read(t, filepath.Join(top, "docs/operations/backup.md")).Blocks(t, "Restore with Compose", 2)[0],
		guide(t).Blocks(t, "Restore a snapshot", 3)[0],
	} {
		script := "PATH=" + filepath.Dir(program) + `:$PATH; cd "$0"; docker() { echo "$*"; }; kubectl() { echo "$*"; }` + "\n" + block
		mustRun(t, "sh", "-ec", script+`fencelock snapshot restore backup.db --data-dir "$1" --token-floor "$floor"`, dir, t.TempDir())
		out, _ := run(t.Context(), testTimeout, nil, "sh", "-c", script, t.TempDir())
		if strings.Contains(out, "--volumes") || strings.Contains(out, "delete") {
			t.Errorf("got these commands without a snapshot, want nothing deleted:\n%s", out)
		}
	}
}
