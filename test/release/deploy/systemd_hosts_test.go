//go:build release

package deploy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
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

// systemdHosts are the hosts of the manual. Each is a container that mounts this machine's /usr, and runs systemd as its first process.
type systemdHosts struct {
	page    *docpage.Page
	ids     map[string]string // the containers, by host name
	members []string          // the hosts of the three current members
}

// mounted is the host whose data directory is a mount point.
const mounted = "b.example"

// These hosts are not members.
const (
	operator = "operator.example" // the reader's own machine, which also runs Prometheus
	backups  = "backup.example"
	service  = "billing.example"
)

// remoteShell stands in for ssh and scp on the operator's host, and reaches the others through the Docker engine.
// Like the real scp, it writes into a file that exists, and so cannot replace a program that is running.
const remoteShell = `
ssh() { docker exec --interactive --workdir=/root "$NETWORK-${1#root@}" sh -c "${*:2}"; }
scp() {
	local file target=${!#}
	for file in "${@:1:$#-1}"; do
		ssh "${target%:*}" "to=${target#*:}; test ! -d \$to || to=\$to/${file##*/}
			test -e \$to || install -m $(stat -c %a "$file") /dev/null \$to; cat >\$to" <"$file" || return
	done
}
`

// startSystemdHosts starts empty hosts. Only the operator's has the binary.
func startSystemdHosts(t *testing.T) *systemdHosts {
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

	h := &systemdHosts{page: manual(t), ids: map[string]string{}, members: []string{"a.example", "b.example", "c.example"}}
	for _, host := range append([]string{operator, service, backups, "d.example"}, h.members...) {
		args := []string{"docker", "run", "--detach", "--tty", "--network=" + name, "--network-alias=" + host,
			"--cap-add=SYS_ADMIN", "--cap-add=SYS_PTRACE", "--cgroupns=private", // for the unit's sandbox
			"--name=" + name + "-" + host, "--hostname=" + host, "--volume=/usr:/usr:ro"}
		if host == operator || host == backups {
			args = append(args, "--volume="+files+":/root/deploy:ro")
		}
		if host == operator {
			args = append(args, "--volume="+filepath.Dir(program)+":/usr/local/bin:ro",
				"--volume=/var/run/docker.sock:/var/run/docker.sock", "--env=NETWORK="+name)
		} else {
			args = append(args, "--tmpfs=/usr/local/bin:exec,mode=755")
		}
		if host == mounted {
			args = append(args, "--volume="+dataDir)
		}
		id := mustRun(t, append(args, name, "sh", "-ec", boot)...)
		h.ids[host] = id

		t.Cleanup(func() {
			if t.Failed() {
				const logs = `docker logs "$0" 2>&1; docker exec "$0" sh -c 'systemctl status fencelock; tail -n 20 /var/log/*'`
				t.Log(run(context.Background(), testTimeout, nil, "sh", "-c", logs, id))
			}
			cleanUp(t, "docker", "rm", "--force", "--volumes", id)
		})
	}

	for _, id := range h.ids {
		require.Eventually(t, testTimeout, poll, "systemd is running", func() bool {
			return require.ErrOf(run(t.Context(), testTimeout, nil, "docker", "exec", id, "systemctl", "is-system-running")) == nil
		})
	}
	h.shell(t, operator, "cp /usr/local/bin/fencelock .")
	h.shell(t, mounted, "mkdir -m 700 "+dataDir+"/lost+found")
	return h
}

// blocks returns the commands under a heading of the manual, with the current members' names in them.
func (h *systemdHosts) blocks(t *testing.T, heading string, want int) []string {
	t.Helper()
	blocks := h.page.Blocks(t, heading, want)
	for i := range blocks {
		blocks[i] = strings.ReplaceAll(blocks[i], "c.example", h.members[2])
	}
	return blocks
}

// shell runs commands as root, in root's home directory. The variables that they export last, as in one long session.
// The output must contain each text in want.
func (h *systemdHosts) shell(t *testing.T, host, script string, want ...string) string {
	t.Helper()
	const session = "touch .exports; . ./.exports; trap 'export -p >/root/.exports' EXIT\n"
	out, err := run(t.Context(), 2*testTimeout, nil, "docker", "exec", "--workdir=/root", "--env=FENCELOCK_CLIENT_REQUEST_TIMEOUT=50s",
		h.ids[host], "bash", "-ec", remoteShell+session+script)
	require.NoError(t, err)

	for _, text := range want {
		if !strings.Contains(out, text) {
			t.Fatalf("%s: got\n%s\nwant %q in it", script, out, text)
		}
	}
	return out
}

// await repeats a command until it succeeds.
func (h *systemdHosts) await(t *testing.T, host, command string) {
	t.Helper()
	h.shell(t, host, "until "+command+"; do sleep 0.2; done >/dev/null 2>&1")
}

// startCommands leaves commands running with their input open, as in a terminal, and returns their first output.
func (h *systemdHosts) startCommands(t *testing.T, host, script string) string {
	t.Helper()
	return h.shell(t, host, "out=$(mktemp)\n(sleep infinity | {\n"+script+"}) >$out 2>>/var/log/commands &\n"+
		"until test -s $out; do sleep 0.2; done; cat $out")
}

// startMembers runs a script that starts the member on every host, and waits until all are ready.
func (h *systemdHosts) startMembers(t *testing.T, script string) {
	t.Helper()
	for _, host := range h.members {
		h.shell(t, host, "rm -f /var/log/fencelock\n"+script)
	}
	h.awaitMembers(t)
}

func (h *systemdHosts) awaitMembers(t *testing.T) {
	t.Helper()
	for _, host := range h.members {
		h.await(t, host, "fencelock health")
	}
}

// awaitVoters waits until "status" shows n members, all of which vote and are healthy.
func (h *systemdHosts) awaitVoters(t *testing.T, n int) {
	t.Helper()
	h.await(t, operator, fmt.Sprintf(`test $(fencelock status | grep -E 'leader|follower' | grep -cw ok) = %d`, n))
}

// holderScript counts in a record of billing/holder, and notes each acknowledged write in a file. It ends with an error if a write
// is refused or lost. It retries only after exit code 5, which means that the outcome is unknown. flock keeps a
// command from starting between the replacement of its key and that of its certificate.
const holderScript = `
retry() { until flock fencelock-certs "$@"; do test $? = 5 || exit 1; sleep 0.5; done; }
for ((n = 1; ; n++)); do
	retry fencelock kv put billing/holder n $n >/dev/null
	echo $n >>writes
	sleep 0.5
	test "$(retry fencelock kv get billing/holder n)" = $n || exit 1
done
`

// startHolder makes the service hold one lock with the default TTL, and write under it until it loses the lock.
func (h *systemdHosts) startHolder(t *testing.T) {
	t.Helper()
	h.shell(t, service, "rm -f ended; : >writes\n"+
		"export FENCELOCK_TLS_DIR=fencelock-certs FENCELOCK_CLIENT_ENDPOINTS="+strings.Join(h.members, ":2379,")+":2379\n"+
		"(fencelock lock --try billing/holder -- bash -c '"+holderScript+"' || echo $? >ended) >>/var/log/holder 2>&1 &")
	h.wantHolder(t)
}

// replaceHolder waits until the holder has given up, and starts another, which must find the lock free.
func (h *systemdHosts) replaceHolder(t *testing.T) {
	t.Helper()
	h.await(t, service, "test -s ended")
	h.startHolder(t)
}

// wantHolder waits for two more writes by the holder, of which the second must have begun after the call.
func (h *systemdHosts) wantHolder(t *testing.T) {
	t.Helper()
	before := h.shell(t, service, "wc -l <writes")
	h.await(t, service, "test -e ended || (($(wc -l <writes) >= "+before+" + 2))")
	if code := h.shell(t, service, "test ! -e ended || cat ended /var/log/holder"); code != "" {
		t.Fatalf("want the holder to keep its lock and its writes, but it has exited with %s", code)
	}
}
