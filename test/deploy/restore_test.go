package deploy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
)

// dataDir is the data directory in the manual, and in all files of deploy/.
const dataDir = "/var/lib/fencelock"

// A restore into another directory than the member's would start an empty cluster.
func TestOneDataDirectory(t *testing.T) {
	for file, pattern := range map[string]string{
		"Dockerfile":                       `(?m)(?:^VOLUME |_DATA_DIR=)(\S+)`,
		"deploy/systemd/fencelock.service": `_DATA_DIR=(\S+)`,
		"deploy/compose.yaml":              `"m\d:(/[^"]+)"`,
		manifest:                           `name: data, mountPath: ([^}]+)`,
		restorePatch:                       `name: data, mountPath: ([^}]+)`,
		"docs/operations.md":               `(?:--data-dir |-v fencelock:)(/\S+)`,
		"docs/scaling.md":                  `--data-dir (/\S+)`,
	} {
		found := regexp.MustCompile(pattern).FindAllStringSubmatch(require.File(t, top, file), -1)
		if len(found) == 0 {
			t.Errorf("%s names no data directory", file)
		}
		for _, match := range found {
			if match[1] != dataDir {
				t.Errorf("%s: got %s, want %s", file, match[0], dataDir)
			}
		}
	}
}

func forRelease(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip(`starts two clusters in containers, so it is a part of "make test-release"`)
	}
	engine(t)
}

// wantRestored has a runbook save and restore a cluster, and checks the records, the tokens and the logs.
// fencelock runs a command against the cluster. A container has no program to run under a lock but fencelock.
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
	forRelease(t)
	page := docpage.Read(t, filepath.Join(top, "docs/operations.md"))
	outside := newHost(t)
	c := startContainers(t, outside)
	env := append(slices.Clone(c.env), "FENCELOCK_CLIENT_ENDPOINTS="+strings.Join(c.endpoints(), ","))
	backup := filepath.Join(t.TempDir(), "backup.db")
	shell := func(script string) string {
		return outside.shell(t, env, strings.ReplaceAll(script, "backup.db", backup))
	}
	wantRestored(t,
		func(args string) string { return shell("fencelock " + args) },
		func() { shell(page.Blocks(t, "Backup and restore", 2)[0]) },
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
	if testing.Short() {
		t.Skip(`builds the program, so it is a part of "make test-release"`)
	}
	program, _ := compile(t)
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	cfg.TokenFloor = cluster.MaxFloor
	member, err := cluster.Start(t.Context(), cfg)
	require.NoError(t, err)
	defer member.Close()
	dir := t.TempDir()
	mustRun(t, program, "--endpoints", cfg.ListenClient[0], "snapshot", "save", filepath.Join(dir, "backup.db"))

	for _, block := range []string{
		docpage.Read(t, filepath.Join(top, "docs/operations.md")).Blocks(t, "Restore with Compose", 2)[0],
		docpage.Read(t, filepath.Join(top, "docs/kubernetes.md")).Blocks(t, "Restore a snapshot", 3)[0],
	} {
		script := "PATH=" + filepath.Dir(program) + `:$PATH; cd "$0"; docker() { echo "$*"; }; kubectl() { echo "$*"; }` + "\n" + block
		mustRun(t, "sh", "-ec", script+`fencelock snapshot restore backup.db --data-dir "$1" --token-floor "$floor"`, dir, t.TempDir())
		out, _ := run(t.Context(), limit, nil, "sh", "-c", script, t.TempDir())
		if strings.Contains(out, "--volumes") || strings.Contains(out, "delete") {
			t.Errorf("got these commands without a snapshot, want nothing deleted:\n%s", out)
		}
	}
}

const restorePatch = "deploy/kubernetes/restore/restore.yaml"

// kubectl stands in for kubectl and the kubelet, for the commands of docs/kubernetes.md only. "apply" creates
// the init containers, whose input Docker treats as a kubelet does. The test starts the members.
const kubectl = `kubectl() {
	case "$*" in
	"-n fencelock delete statefulset fencelock "*)
		docker rm --force $PODS ;;
	"-n fencelock delete pvc data-fencelock-0 data-fencelock-1 data-fencelock-2 "*)
		docker volume rm $NETWORK-0 $NETWORK-1 $NETWORK-2 ;;
	"-n fencelock create configmap $CONFIG_MAP --from-literal=$CONFIG_KEY="*)
		FLOOR=${6##*=} ;;
	"apply -k .")
		for i in 0 1 2; do
			docker create --interactive --name=$NETWORK-fencelock-$i --read-only --cap-drop=ALL --network=none \
				--volume=$NETWORK-$i:$MOUNT $IMAGE $(echo $ARGS | sed "s/\$(FLOOR)/$FLOOR/")
			docker start $NETWORK-fencelock-$i
		done ;;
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
`

// initContainer returns the variables with which the function kubectl runs the init container of the restore.
func initContainer(t *testing.T) []string {
	t.Helper()
	var patch statefulSet
	require.NoError(t, yaml.Unmarshal([]byte(require.File(t, top, restorePatch)), &patch))
	c := patch.Spec.Template.Spec.InitContainers[0]
	if !c.Stdin || !c.StdinOnce || c.Env[0].Name != "FLOOR" {
		t.Fatalf("got %+v, want stdin, stdinOnce and the variable FLOOR", c)
	}
	floor := c.Env[0].ValueFrom.ConfigMapKeyRef
	return []string{"CONTAINER=" + c.Name, "ARGS=" + strings.Join(c.Args, " "), "MOUNT=" + c.dataMount(),
		"CONFIG_MAP=" + floor.Name, "CONFIG_KEY=" + floor.Key}
}

func TestRestoreInPods(t *testing.T) {
	forRelease(t)
	blocks := docpage.Read(t, filepath.Join(top, "docs/kubernetes.md")).Blocks(t, "Restore a snapshot", 3)
	outside := newHost(t)
	p := startPods(t, outside.image)
	inPod := func(args string) string {
		for _, id := range p.ids {
			awaitReady(t, id)
		}
		return mustRun(t, strings.Fields("docker exec --env=PATH=/ "+p.ids[0]+" /fencelock "+args)...)
	}
	backup := filepath.Join(t.TempDir(), "backup.db")
	save := func() {
		inPod("snapshot save " + dataDir + "/backup.db")
		mustRun(t, "docker", "cp", p.ids[0]+":"+dataDir+"/backup.db", backup)
	}
	restore := func() {
		for i := range p.ids {
			t.Cleanup(func() { cleanUp(t, "docker", "rm", "--force", fmt.Sprintf("%s-fencelock-%d", p.network, i)) })
		}
		env := append([]string{"env", "PODS=" + strings.Join(p.ids, " "), "NETWORK=" + p.network, "IMAGE=" + p.image}, initContainer(t)...)
		outside.shell(t, env, kubectl+strings.ReplaceAll(blocks[0]+blocks[1], "backup.db", backup))
		for i := range p.ids {
			p.start(t, i)
		}
	}
	wantRestored(t, inPod, save, restore, func() (logs []string) {
		for _, id := range p.ids {
			logs = append(logs, containerLog(t, id))
		}
		return logs
	})

	// The last block replaces the pods one at a time.
	for i := range p.ids {
		p.end(t, i)
		p.start(t, i)
		awaitReady(t, p.ids[i])
	}
	if got := inPod("lock orders -- fencelock kv get orders state"); got != "saved" {
		t.Errorf("after a restart: got the record %q, want the one in the snapshot", got)
	}
}

// boot makes an empty container a host: it installs the files of deploy/systemd as they say, and starts
// systemd. That knows no other service, and sees only the container's own control group. Without a
// journal, the member logs to a file.
const boot = `
mkdir -p /etc/systemd/system/fencelock.service.d /etc/fencelock/tls /var/log /var/tmp /tmp /root /run
printf 'root:x:0:0::/root:/bin/sh\nfencelock:x:900:900::/:/bin/false\n' >/etc/passwd
printf 'root:x:0:\nfencelock:x:900:\n' >/etc/group
: >/etc/machine-id
cp /deploy/fencelock.env /etc/fencelock
(cd /certs && install -o fencelock -m 600 ca.pem peer-ca.pem $0.pem $0.key $0-peer.pem $0-peer.key /etc/fencelock/tls)
cd /etc/systemd/system
cp /deploy/fencelock.service .
printf '[Service]\nStandardOutput=append:/var/log/fencelock\n' >fencelock.service.d/log.conf
for target in default sysinit basic; do printf '[Unit]\nDefaultDependencies=no\n' >$target.target; done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /sys/fs/cgroup
mkdir /sys/fs/cgroup/systemd
mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd || mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -o remount,ro /sys/fs/cgroup 2>/dev/null || true
exec env container=docker SYSTEMD_UNIT_PATH=/etc/systemd/system /lib/systemd/systemd
`

// systemdHosts are containers by host name. They have this machine's /usr, and systemd as their first process.
type systemdHosts map[string]string

var hostNames = []string{"a.example", "b.example", "c.example"}

func startSystemdHosts(t *testing.T) systemdHosts {
	t.Helper()
	program, _ := compile(t)
	require.NoError(t, os.Chmod(filepath.Dir(program), 0o755))
	certs, name := t.TempDir(), fmt.Sprintf("fencelock-systemd-%d", os.Getpid())
	mustRun(t, program, "cert", "create", "--tls-dir="+certs, "--peers=a.example:2380,b.example:2380,c.example:2380", "--client=root")
	files, err := filepath.Abs(filepath.Join(top, "deploy/systemd"))
	require.NoError(t, err)
	const links = `cd "$0" && for dir in bin sbin lib lib64; do ln -s usr/$dir; done && tar -c * | docker import - "$1"`
	mustRun(t, "sh", "-c", links, t.TempDir(), name)
	t.Cleanup(func() { cleanUp(t, "docker", "rmi", "--force", name) })
	mustRun(t, "docker", "network", "create", name)
	t.Cleanup(func() { cleanUp(t, "docker", "network", "rm", name) })

	hosts := systemdHosts{}
	for _, host := range hostNames {
		args := []string{"docker", "run", "--detach", "--tty", "--network=" + name, "--network-alias=" + host,
			"--cap-add=SYS_ADMIN", "--cap-add=SYS_PTRACE", "--cgroupns=private", // for the unit's sandbox
			"--volume=/usr:/usr:ro", "--volume=" + filepath.Dir(program) + ":/usr/local/bin:ro",
			"--volume=" + files + ":/deploy:ro", "--volume=" + certs + ":/certs:ro"}
		if host == "c.example" {
			args = append(args, "--volume="+dataDir) // a mount point
		}
		id := mustRun(t, append(args, name, "sh", "-ec", boot, host)...)
		hosts[host] = id
		t.Cleanup(func() {
			if t.Failed() {
				const logs = `docker logs "$0" 2>&1; docker exec "$0" sh -c 'systemctl status fencelock; tail -n 20 /var/log/fencelock'`
				t.Log(run(context.Background(), limit, nil, "sh", "-c", logs, id))
			}
			cleanUp(t, "docker", "rm", "--force", "--volumes", id)
		})
	}
	for _, id := range hosts {
		require.Eventually(t, limit, poll, "systemd is running", func() bool {
			return second(run(t.Context(), limit, nil, "docker", "exec", id, "systemctl", "is-system-running")) == nil
		})
	}
	return hosts
}

// shell runs commands as root, in root's home directory.
func (h systemdHosts) shell(t *testing.T, host, script string) string {
	t.Helper()
	return mustRun(t, "docker", "exec", "--workdir=/root", "--env=FENCELOCK_TLS_DIR=/certs", "--env=FENCELOCK_CLIENT_REQUEST_TIMEOUT=50s",
		"--env=FENCELOCK_CLIENT_ENDPOINTS=a.example:2379,b.example:2379,c.example:2379", h[host], "sh", "-ec", script)
}

// start runs a script that starts the member on every host, and waits until all are ready.
func (h systemdHosts) start(t *testing.T, script string) {
	t.Helper()
	for _, host := range hostNames {
		h.shell(t, host, "rm -f /var/log/fencelock\n"+script)
	}
	for _, host := range hostNames {
		h.shell(t, host, "until fencelock health; do sleep 0.2; done")
	}
}

func TestRestoreWithSystemd(t *testing.T) {
	forRelease(t)
	page := docpage.Read(t, filepath.Join(top, "docs/operations.md"))
	general, own := page.Blocks(t, "Backup and restore", 2), page.Blocks(t, "Restore with systemd", 2)
	h := startSystemdHosts(t)
	h.shell(t, "c.example", "mkdir -m 700 "+dataDir+"/lost+found")
	h.start(t, "systemctl start fencelock")

	restore := func() {
		h.shell(t, "a.example", own[0])
		h.shell(t, "b.example", own[0])
		h.shell(t, "c.example", "systemctl stop fencelock; mkdir old; mv $(ls -d "+dataDir+"/* | grep -v lost+found) old")
		printed := regexp.MustCompile(`fencelock snapshot restore .*`).FindString(h.shell(t, "a.example", general[1]))
		for _, host := range hostNames[1:] {
			mustRun(t, "sh", "-c", `docker cp "$0":/root/backup.db - | docker cp - "$1":/root`, h["a.example"], h[host])
			h.shell(t, host, printed)
		}
		h.start(t, own[1])
	}
	wantRestored(t,
		func(args string) string { return h.shell(t, "a.example", "fencelock "+args) },
		func() { h.shell(t, "a.example", general[0]) },
		restore,
		func() (logs []string) {
			for _, host := range hostNames {
				logs = append(logs, h.shell(t, host, "cat /var/log/fencelock"))
			}
			return logs
		})
}
