//go:build release

package deploy

import (
	"fmt"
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

func TestRestoreWithCompose(t *testing.T) {
	needDocker(t)
	page := docpage.Read(t, filepath.Join(top, "docs/operations/backup.md"))
	outside := newHost(t)
	c := startContainers(t, outside)

	env := append(slices.Clone(c.env), "FENCELOCK_CLIENT_ENDPOINTS="+strings.Join(c.endpoints(), ","))
	backup := filepath.Join(t.TempDir(), "backup.db")
	shell := func(script string) string {
		return outside.shell(t, env, strings.ReplaceAll(script, "backup.db", backup))
	}

	wantRestored(t,
		func(args string) string { return shell("fencelock " + args) },
		func() { shell(page.Blocks(t, "Take a snapshot", 1)[0]) },
		func() { shell(strings.Join(page.Blocks(t, "Restore with Compose", 2), "")) },
		func() (logs []string) {
			for _, member := range members {
				logs = append(logs, containerLog(t, c.id(t, member)))
			}
			return logs
		})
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

// restoreTools stands in for kubectl, Helm and the kubelet, for the commands of the restore only. Its "helm upgrade" creates
// the init containers, whose standard input Docker handles just as a kubelet does. The test itself starts the members.
const restoreTools = `kubectl() {
	case "$*" in
	"-n fencelock delete statefulset fencelock "*)
		docker rm --force $PODS ;;
	"-n fencelock delete pvc -l app.kubernetes.io/instance=fencelock,app.kubernetes.io/component=member")
		docker volume rm $NETWORK-0 $NETWORK-1 $NETWORK-2 ;;
	"-n fencelock get pod "*)
		docker ps --quiet --filter=name=$NETWORK-$5 ;;
	"-n fencelock attach $4 -c $CONTAINER -i")
		docker attach $NETWORK-$4 ;;
	"-n fencelock rollout status statefulset fencelock")
		test "$(docker wait $NETWORK-fencelock-0 $NETWORK-fencelock-1 $NETWORK-fencelock-2 | sort -u)" = 0 ;;
	*)
		echo "not what the test expects: kubectl $*" >&2
		exit 1 ;;
	esac
}
helm() {
	test "$*" = "upgrade fencelock ` + chart + ` -n fencelock -f values.yaml --set-string restore.tokenFloor=$floor" || exit 1
	for i in 0 1 2; do
		docker create --interactive --name=$NETWORK-fencelock-$i --read-only --cap-drop=ALL --network=none \
			--volume=$NETWORK-$i:$MOUNT $IMAGE $(echo $ARGS | sed "s/=4711/=$floor/")
		docker start $NETWORK-fencelock-$i
	done
}
`

// initContainer returns the variables with which restoreTools runs the init container of the restore.
func initContainer(t *testing.T) []string {
	t.Helper()
	m := render(t, "--set-string=restore.tokenFloor=4711")
	if strings.Contains(string(m), "helm.sh/hook") {
		t.Error("the chart has a hook during a restore, for which Helm would wait in vain")
	}
	c := decode[statefulSet](t, m, "StatefulSet", "fencelock").Spec.Template.Spec.InitContainers[0]
	if !c.Stdin || !c.StdinOnce {
		t.Fatalf("got %+v, want stdin and stdinOnce", c)
	}
	return []string{"CONTAINER=" + c.Name, "ARGS=" + strings.Join(c.Args, " "), "MOUNT=" + c.dataMount()}
}

func TestRestoreInPods(t *testing.T) {
	needDocker(t)
	blocks := guide(t).Blocks(t, "Restore a snapshot", 3)
	p := startPods(t, newHost(t))
	p.runHook(t)

	// The commands under a lock have to log in too, so the token is in a file here, and not on standard input.
	token := directory(t, map[string]string{"token": p.token("fencelock", "fencelock-admin-alice", "fencelock")})
	inPod := func(args string) string {
		mustRun(t, "docker", "cp", filepath.Join(token, "token"), p.ids[0]+":"+dataDir+"/token")
		const env = "--env=PATH=/ --env=FENCELOCK_CLIENT_JWT_FILE=" + dataDir + "/token "
		return mustRun(t, strings.Fields("docker exec "+env+p.ids[0]+" /fencelock "+args)...)
	}

	backup := filepath.Join(t.TempDir(), "backup.db")
	save := func() { p.asAdmin(t, "admin snapshot save - >"+backup) }
	restore := func() {
		for i := range p.ids {
			t.Cleanup(func() { cleanUp(t, "docker", "rm", "--force", fmt.Sprintf("%s-fencelock-%d", p.network, i)) })
		}
		env := []string{"env", "PODS=" + strings.Join(p.ids, " "), "NETWORK=" + p.network, "IMAGE=" + p.outside.image}
		env = append(env, initContainer(t)...)
		p.outside.shell(t, env, restoreTools+strings.ReplaceAll(blocks[0]+blocks[1], "backup.db", backup))

		for i := range p.ids {
			p.startMember(t, i)
		}
		p.awaitReady(t)
		p.wantAuthRequired(t)
	}

	wantRestored(t, inPod, save, restore, func() (logs []string) {
		for _, id := range p.ids {
			logs = append(logs, containerLog(t, id))
		}
		return logs
	})

	// The last block replaces the pods one at a time, and applies the values.
	for i := range p.ids {
		p.stopMember(t, i)
		p.startMember(t, i)
		p.awaitReady(t)
	}
	p.runHook(t)
	if got := inPod("lock orders -- fencelock kv get orders state"); got != "saved" {
		t.Errorf("after a restart: got the record %q, want the one in the snapshot", got)
	}
}
