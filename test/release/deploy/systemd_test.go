//go:build release

package deploy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
)

// boot turns an empty container into a host, and starts systemd. This systemd knows no other services, and sees only
// the container's own control group. There is no journal, so the services log to files. As on Debian, the host's own
// name resolves to 127.0.1.1.
const boot = `
mkdir -p /etc/systemd/system /var/log /var/tmp /tmp /root /run
echo 'root:x:0:0::/root:/bin/sh' >/etc/passwd
echo 'root:x:0:' >/etc/group
: >/etc/machine-id
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$(uname -n)" >/etc/hosts
cd /etc/systemd/system
for unit in fencelock fencelock-backup; do
	mkdir $unit.service.d
	printf '[Service]\nStandardOutput=append:/var/log/%s\n' $unit >$unit.service.d/log.conf
done
for target in default sysinit basic multi-user timers; do printf '[Unit]\nDefaultDependencies=no\n' >$target.target; done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /sys/fs/cgroup
mkdir /sys/fs/cgroup/systemd
mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd || mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -o remount,ro /sys/fs/cgroup 2>/dev/null || true
exec env container=docker SYSTEMD_UNIT_PATH=/etc/systemd/system /lib/systemd/systemd
`

// systemdHosts maps host names to container IDs. Each container mounts this machine's /usr, and runs systemd as its first process.
type systemdHosts map[string]string

var hostNames = []string{"a.example", "b.example", "c.example"}

// These hosts are not members.
const (
	operator = "operator.example" // the reader's own machine, which also runs backups and Prometheus
	service  = "billing.example"
)

// remoteShell stands in for ssh and scp on the operator's host, and reaches the others through the Docker engine.
const remoteShell = `
ssh() { docker exec --interactive "$NETWORK-${1#root@}" sh -c "${*:2}"; }
scp() {
	local file target=${!#}
	for file in "${@:1:$#-1}"; do
		ssh "${target%:*}" install -m "$(stat -c %a "$file")" /dev/stdin "${target#*:}/${file##*/}" <"$file"
	done
}
`

// startSystemdHosts starts empty hosts. Only the operator's has the binary and deploy/.
func startSystemdHosts(t *testing.T) systemdHosts {
	t.Helper()
	program, _ := compile(t)
	require.NoError(t, os.Chmod(filepath.Dir(program), 0o755))
	name := fmt.Sprintf("fencelock-systemd-%d", os.Getpid())
	files, err := filepath.Abs(filepath.Join(top, "deploy"))
	require.NoError(t, err)

	const links = `cd "$0" && for dir in bin sbin lib lib64; do ln -s usr/$dir; done && tar -c * | docker import - "$1"`
	mustRun(t, "sh", "-c", links, t.TempDir(), name)
	t.Cleanup(func() { cleanUp(t, "docker", "rmi", "--force", name) })
	mustRun(t, "docker", "network", "create", name)
	t.Cleanup(func() { cleanUp(t, "docker", "network", "rm", name) })

	hosts := systemdHosts{}
	for _, host := range append([]string{operator, service}, hostNames...) {
		args := []string{"docker", "run", "--detach", "--tty", "--network=" + name, "--network-alias=" + host,
			"--cap-add=SYS_ADMIN", "--cap-add=SYS_PTRACE", "--cgroupns=private", // for the unit's sandbox
			"--name=" + name + "-" + host, "--hostname=" + host, "--volume=/usr:/usr:ro"}
		if host == operator {
			args = append(args, "--volume="+filepath.Dir(program)+":/usr/local/bin:ro",
				"--volume="+program+":/root/fencelock:ro", "--volume="+files+":/root/deploy:ro",
				"--volume=/var/run/docker.sock:/var/run/docker.sock", "--env=NETWORK="+name)
		} else {
			args = append(args, "--tmpfs=/usr/local/bin:exec,mode=755")
		}
		if host == "c.example" {
			args = append(args, "--volume="+dataDir) // a mount point
		}
		id := mustRun(t, append(args, name, "sh", "-ec", boot)...)
		hosts[host] = id

		t.Cleanup(func() {
			if t.Failed() {
				const logs = `docker logs "$0" 2>&1; docker exec "$0" sh -c 'systemctl status fencelock; tail -n 20 /var/log/*'`
				t.Log(run(context.Background(), testTimeout, nil, "sh", "-c", logs, id))
			}
			cleanUp(t, "docker", "rm", "--force", "--volumes", id)
		})
	}

	for _, id := range hosts {
		require.Eventually(t, testTimeout, poll, "systemd is running", func() bool {
			return require.ErrOf(run(t.Context(), testTimeout, nil, "docker", "exec", id, "systemctl", "is-system-running")) == nil
		})
	}
	return hosts
}

// shell runs commands as root, in root's home directory. The variables that they export last, as in one long session.
func (h systemdHosts) shell(t *testing.T, host, script string) string {
	t.Helper()
	const session = "touch .exports; . ./.exports; trap 'export -p >/root/.exports' EXIT\n"
	return mustRun(t, "docker", "exec", "--workdir=/root", "--env=FENCELOCK_CLIENT_REQUEST_TIMEOUT=50s", h[host],
		"bash", "-ec", remoteShell+session+script)
}

// startCommands leaves commands running with their input open, as in a terminal, and returns their first output.
func (h systemdHosts) startCommands(t *testing.T, host, script string) string {
	t.Helper()
	return h.shell(t, host, "out=$(mktemp)\n(sleep infinity | {\n"+script+"}) >$out 2>>/var/log/commands &\n"+
		"until test -s $out; do sleep 0.2; done; cat $out")
}

// startMembers runs a script that starts the member on every host, and waits until all are ready.
func (h systemdHosts) startMembers(t *testing.T, script string) {
	t.Helper()
	for _, host := range hostNames {
		h.shell(t, host, "rm -f /var/log/fencelock\n"+script)
	}
	h.awaitMembers(t)
}

func (h systemdHosts) awaitMembers(t *testing.T) {
	t.Helper()
	for _, host := range hostNames {
		h.shell(t, host, "until fencelock health; do sleep 0.2; done")
	}
}

// TestSystemd follows the manual on real systemd, with the unchanged files of deploy/, TLS and users.
func TestSystemd(t *testing.T) {
	needDocker(t)
	page := manual(t)
	h := startSystemdHosts(t)
	h.shell(t, "c.example", "mkdir -m 700 "+dataDir+"/lost+found")
	h.install(t)

	t.Run("Prometheus", h.startPrometheus)
	t.Run("backup", func(t *testing.T) { h.backUp(t, page) })
	t.Run("replace", func(t *testing.T) { h.replace(t, page) })
	t.Run("restore", func(t *testing.T) { h.restore(t, page) })
}

// install runs every block of the installation guide's five steps, unchanged and in order.
func (h systemdHosts) install(t *testing.T) {
	steps, _, _ := strings.Cut(require.File(t, top, "docs/operations/install.md"), "\n## TLS and users")
	blocks := docpage.Parse(steps).Blocks(t, "", 6)
	for _, block := range blocks[:3] {
		h.shell(t, operator, block)
	}
	h.awaitMembers(t)

	h.shell(t, operator, "export FENCELOCK_NEW_PASSWORD=secret\n"+blocks[3])
	console := h.startCommands(t, operator, blocks[4])

	h.shell(t, service, "mkdir fencelock-certs")
	h.shell(t, operator, "scp fencelock "+service+":/usr/local/bin\n"+
		"scp fencelock-certs/{ca.pem,billing.pem,billing.key} "+service+":/root/fencelock-certs")
	if got := h.startCommands(t, service, blocks[5]); !strings.HasPrefix(got, "billing/hello#") {
		t.Errorf("got %q, want a sequencer of billing/hello", got)
	}

	const curl = "curl --silent --location --write-out 'status %{http_code}' "
	const asBilling = "cd fencelock-certs; " + curl + "--cacert ca.pem --cert billing.pem --key billing.key "
	for _, check := range []struct{ host, command, want string }{
		{operator, curl + "--user oncall:secret " + console, "/console/lock?name=billing%2Fhello"},
		{operator, curl + "--user oncall:secret " + console + "/console/cluster", "3 of 3 up"},
		{operator, curl + "--user oncall:wrong " + console, "status 401"},
		{operator, curl + console, "status 401"},
		{operator, "! fencelock lock billing/other --user oncall -- true 2>&1", "permission denied"},
		{service, "! fencelock lock orders/1 --endpoints a.example:2379 --tls-dir fencelock-certs 2>&1", "denied"},
		{service, asBilling + "https://b.example:2382/v1/locks?prefix=billing/", "billing/hello"},
		{"a.example", "getent hosts a.example", "127.0.1.1"},
	} {
		require.Eventually(t, testTimeout, poll, check.command+" prints "+check.want, func() bool {
			return strings.Contains(h.shell(t, check.host, check.command), check.want)
		})
	}
}

func (h systemdHosts) startPrometheus(t *testing.T) {
	const command = "prometheus --config.file=deploy/prometheus/prometheus.yaml --storage.tsdb.path=/tmp/tsdb"
	h.shell(t, operator, command+" >/var/log/prometheus 2>&1 &")
	h.awaitSeries(t, `count(fencelock_ready{job="fencelock"} == 1) == 3`)
}

// awaitSeries waits until a query has a result in Prometheus.
func (h systemdHosts) awaitSeries(t *testing.T, query string) {
	t.Helper()
	require.Eventually(t, testTimeout, 5*poll, "Prometheus has "+query, func() bool {
		out, err := run(t.Context(), testTimeout, nil,
			"docker", "exec", h[operator], "promtool", "query", "instant", "http://127.0.0.1:9090", query)
		return err == nil && strings.Contains(out, "=>")
	})
}

// backUp installs the timer. The first backup has no room for its snapshot, and the second succeeds.
func (h systemdHosts) backUp(t *testing.T, page *docpage.Page) {
	const dir = "/var/lib/fencelock-backup"
	blocks := page.Blocks(t, "Schedule backups", 2)
	h.shell(t, operator, blocks[0]+"mkdir -p "+dir+"; mount -t tmpfs -o size=4k tmpfs "+dir)
	h.shell(t, operator, "systemctl daemon-reload; ! systemctl start fencelock-backup")
	h.shell(t, operator, "grep 'no space left' /var/log/fencelock-backup; umount "+dir)
	if out := h.shell(t, operator, "fencelock jobs"); strings.Contains(out, "fencelock/backup") {
		t.Errorf("got the jobs\n%s\nwant no record of a backup that has failed", out)
	}

	if out := h.shell(t, operator, blocks[1]); !strings.Contains(out, "succeeded") {
		t.Errorf("got the jobs\n%s\nwant a backup that has succeeded", out)
	}
	h.awaitSeries(t, `fencelock_job_success_age_seconds{name="fencelock/backup"}`)
	h.shell(t, operator, "systemctl is-active fencelock-backup.timer; fencelock snapshot verify $(ls "+dir+"/fencelock-*.db | tail -n 1)")
}

// replace deletes a member's data, and brings the member back with its usual unit, which has no access to root's certificate.
func (h systemdHosts) replace(t *testing.T, page *docpage.Page) {
	blocks := page.Blocks(t, "Replace a dead member", 2)
	h.shell(t, "b.example", "systemctl stop fencelock; rm -r "+dataDir+" /var/log/fencelock; systemctl start fencelock")
	h.shell(t, "b.example", "until grep -q 'member replace' /var/log/fencelock; do sleep 0.2; done")
	h.shell(t, operator, strings.Replace(blocks[0], "c.example", "b.example", 1))
	h.shell(t, "b.example", blocks[1]+"until grep -q 'ready name=' /var/log/fencelock; do sleep 0.2; done")
	if out := h.shell(t, operator, "fencelock status"); strings.Count(out, "follower") != 2 {
		t.Errorf("got\n%s\nwant two followers", out)
	}
}

func (h systemdHosts) restore(t *testing.T, page *docpage.Page) {
	own := page.Blocks(t, "Restore with systemd", 2)
	restore := func() {
		for _, host := range hostNames {
			mustRun(t, "sh", "-c", `docker cp "$0":/root/backup.db - | docker cp - "$1":/root`, h[operator], h[host])
		}

		h.shell(t, "a.example", own[0])
		h.shell(t, "b.example", own[0])
		h.shell(t, "c.example", "systemctl stop fencelock; mkdir old; mv $(ls -d "+dataDir+"/* | grep -v lost+found) old")

		out := h.shell(t, "a.example", page.Blocks(t, "Restore a snapshot", 1)[0])
		printed := regexp.MustCompile(`fencelock snapshot restore .*`).FindString(out)
		for _, host := range hostNames[1:] {
			h.shell(t, host, strings.NewReplacer("FILE", "backup.db", "DIR", dataDir).Replace(printed))
		}
		h.startMembers(t, own[1])
	}

	wantRestored(t,
		func(args string) string { return h.shell(t, operator, "fencelock "+args) },
		func() { h.shell(t, operator, page.Blocks(t, "Take a snapshot", 1)[0]) },
		restore,
		func() (logs []string) {
			for _, host := range hostNames {
				logs = append(logs, h.shell(t, host, "cat /var/log/fencelock"))
			}
			return logs
		})
}
