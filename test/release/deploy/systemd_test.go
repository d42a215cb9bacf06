//go:build release

package deploy

import (
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// TestSystemd follows the installation guide on real systemd, with the unchanged files of deploy/. It then follows each
// procedure for hosts on that same cluster, so each has to work with what the earlier ones have left behind. A service holds a
// lock and writes throughout. Only the steps that stop the whole cluster start a new holder.
func TestSystemd(t *testing.T) {
	needDocker(t)
	h := startSystemdHosts(t)

	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"install", h.install},
		{"Prometheus", h.startPrometheus},
		{"console", h.openConsole},
		{"schedule backups", h.scheduleBackups},
		{"move a member", h.move},
		{"another data directory", h.useAnotherDirectory},
		{"join without systemd", h.joinWithoutSystemd},
		{"upgrade", h.upgrade},
		{"replace a member", h.replace},
		{"replace the CAs", h.replaceCAs},
		{"renew certificates", h.renew},
		{"purge", h.purge},
		{"restore", h.restore},
		{"restore from the survivor", h.restoreSurvivor},
		{"raise the quota", h.raiseQuota},
		{"renew too late", h.renewTooLate},
		{"start afresh", h.startAfresh},
	} {
		passed := t.Run(step.name, func(t *testing.T) {
			step.run(t)
			h.wantHolder(t)
		})
		if !passed {
			return
		}
	}

	// The tests in test/docs, TestContainers and TestCompose run the exceptions.
	for _, block := range h.page.Unused("Run without systemd", "Start one member", "Run in containers",
		"Replace a member with Compose", "Restore with Compose", "Bring back one account", "Back up with cron", "A certificate has expired") {
		t.Errorf("no test runs this block:\n%s", block)
	}
}

// install runs every block of the installation guide's five steps, unchanged and in order.
func (h *systemdHosts) install(t *testing.T) {
	h.shell(t, operator, h.blocks(t, "Certificates", 1)[0])
	for _, block := range h.blocks(t, "Run with systemd", 2) {
		h.shell(t, operator, block)
	}
	h.awaitMembers(t)

	h.shell(t, operator, "export FENCELOCK_NEW_PASSWORD=secret\n"+h.blocks(t, "Users", 1)[0])
	console := h.startCommands(t, operator, h.blocks(t, "Log in to the console", 1)[0])

	h.shell(t, service, "mkdir fencelock-certs")
	h.shell(t, operator, "scp fencelock "+service+":/usr/local/bin\n"+
		"scp fencelock-certs/{ca.pem,billing.pem,billing.key} "+service+":/root/fencelock-certs")
	if got := h.startCommands(t, service, h.blocks(t, "Hold a lock", 1)[0]); !strings.HasPrefix(got, "billing/hello#") {
		t.Errorf("got %q, want a sequencer of billing/hello", got)
	}

	const curl = "curl --silent --location --write-out 'status %{http_code}' "
	const asBilling = "cd fencelock-certs; " + curl + "--cacert ca.pem --cert billing.pem --key billing.key "
	for _, check := range []struct{ host, command, want string }{
		{operator, curl + "--user oncall:secret " + console, "/console/lock?name=billing%2Fhello"},
		{operator, curl + "--user oncall:secret " + console + "/console/cluster", "3 of 3 responding"},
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
	h.startHolder(t)
}

func (h *systemdHosts) startPrometheus(t *testing.T) {
	const command = "prometheus --config.file=deploy/prometheus/prometheus.yaml --storage.tsdb.path=/tmp/tsdb"
	h.shell(t, operator, command+" >/var/log/prometheus 2>&1 &")
	h.awaitSeries(t, `count(fencelock_ready{job="fencelock"} == 1) == 3`)
}

// awaitSeries waits until a query has a result in Prometheus.
func (h *systemdHosts) awaitSeries(t *testing.T, query string) {
	t.Helper()
	require.Eventually(t, testTimeout, 5*poll, "Prometheus has "+query, func() bool {
		out, err := run(t.Context(), testTimeout, nil,
			"docker", "exec", h.ids[operator], "promtool", "query", "instant", "http://127.0.0.1:9090", query)
		return err == nil && strings.Contains(out, "=>")
	})
}

// newTerminal forgets the variables of the installation.
const newTerminal = "unset FENCELOCK_CLIENT_ENDPOINTS FENCELOCK_TLS_DIR\n"

func (h *systemdHosts) openConsole(t *testing.T) {
	url := h.startCommands(t, operator, newTerminal+h.blocks(t, "The console", 1)[0])
	h.await(t, operator, "curl --silent --location --user oncall:secret "+url+" | grep name=billing%2Fholder")
}

// scheduleBackups installs the timer. The first backup has no room for its snapshot, and the second succeeds.
func (h *systemdHosts) scheduleBackups(t *testing.T) {
	const dir = "/var/lib/fencelock-backup"
	h.shell(t, backups, "mkdir fencelock-certs")
	h.shell(t, operator, "scp fencelock "+backups+":/usr/local/bin\n"+
		"scp fencelock-certs/{ca.pem,root.pem,root.key} "+backups+":fencelock-certs")

	blocks := h.blocks(t, "Schedule backups", 2)
	h.shell(t, backups, blocks[0]+"mkdir -p "+dir+"; mount -t tmpfs -o size=4k tmpfs "+dir)
	h.shell(t, backups, "systemctl daemon-reload; ! systemctl start fencelock-backup")
	h.shell(t, backups, "grep 'no space left' /var/log/fencelock-backup; umount "+dir)
	if out := h.shell(t, operator, "fencelock jobs"); strings.Contains(out, "fencelock/backup") {
		t.Errorf("got the jobs\n%s\nwant no record of a backup that has failed", out)
	}

	h.shell(t, backups, blocks[1], "succeeded")
	h.awaitSeries(t, `fencelock_job_success_age_seconds{name="fencelock/backup"}`)
	h.shell(t, backups, "systemctl is-active fencelock-backup.timer; fencelock snapshot verify $(ls "+dir+"/fencelock-*.db | tail -n 1)")
}

// move adds d.example, and removes c.example. The holder keeps its old endpoints.
func (h *systemdHosts) move(t *testing.T) {
	add := h.blocks(t, "Add a member", 4)
	h.shell(t, operator, add[0])
	h.shell(t, operator, strings.Replace(h.blocks(t, "Run with systemd", 2)[0], strings.Join(h.members, " "), "d.example", 1))
	h.shell(t, operator, add[1])
	h.awaitVoters(t, 4)
	h.shell(t, operator, add[2])
	h.shell(t, "d.example", "systemctl restart fencelock") // still with --join, but without root's certificate
	h.awaitVoters(t, 4)

	h.shell(t, operator, h.blocks(t, "Remove a member", 1)[0], "removed")
	h.moveDataAway(t, "c.example")
	h.members[2] = "d.example"

	h.shell(t, operator, h.blocks(t, "Update the lists of members", 1)[0])
	h.shell(t, backups, "sed -i s/c.example/d.example/ /etc/fencelock-backup/fencelock-backup.env")
	h.shell(t, operator, newTerminal+h.blocks(t, "Runbook", 1)[0], "d.example:2380")
}

// useAnotherDirectory checks on the spare host that the unit forbids another directory, and that the error names the cure.
func (h *systemdHosts) useAnotherDirectory(t *testing.T) {
	const host, cure = "c.example", "ReadWritePaths=/srv/locks"
	h.shell(t, host, "install -d -o fencelock -m 700 /srv/locks\n"+
		"echo FENCELOCK_SERVER_DATA_DIR=/srv/locks >>/etc/fencelock/fencelock.env; systemctl start fencelock")
	h.await(t, host, "grep "+cure+" /var/log/fencelock")

	h.shell(t, host, "echo "+cure+" >>/etc/systemd/system/fencelock.service.d/log.conf; systemctl daemon-reload")
	h.await(t, host, "test -s /srv/locks/member.json")
	h.shell(t, host, "systemctl stop fencelock")
}

// joinWithoutSystemd adds the spare host, replaces it with the command that "member replace" prints, and removes it again.
func (h *systemdHosts) joinWithoutSystemd(t *testing.T) {
	const host = "c.example"
	start := func(command string) {
		h.shell(t, host, strings.TrimSpace(command)+" >>/var/log/fencelock 2>&1 &\necho $! >pid")
		h.awaitVoters(t, 4)
	}

	h.shell(t, operator, "scp fencelock-certs/root.{pem,key} "+host+":/etc/fencelock/tls")
	start(h.blocks(t, "Add a member", 4)[3])

	h.shell(t, host, "kill -KILL $(cat pid)")
	h.await(t, host, "! kill -0 $(cat pid)")
	h.moveDataAway(t, host)
	start(printedCommand(t, h.shell(t, operator, "fencelock member replace c.example:2380"), "server"))

	h.shell(t, operator, "fencelock member remove c.example:2380")
	h.await(t, host, "! kill -0 $(cat pid)")
}

// printedCommand finds a fencelock command in the output of another, and fills in its placeholders.
func printedCommand(t *testing.T, output, name string) string {
	t.Helper()
	command := regexp.MustCompile(`(?m)^ *fencelock ` + name + ` .*`).FindString(output)
	if command == "" {
		t.Fatalf("got %s, want the command %q in it", output, name)
	}
	return strings.NewReplacer("FILE", "backup.db", "DIR", dataDir).Replace(command)
}

// upgrade installs a binary that differs only in a trailing byte. Package upgrade tests real versions.
func (h *systemdHosts) upgrade(t *testing.T) {
	h.takeSnapshot(t)
	sum := h.shell(t, operator, "echo >>fencelock; cksum <fencelock")
	h.shell(t, operator, "! scp fencelock root@a.example:/usr/local/bin 2>&1", "busy")

	for _, host := range h.members {
		h.shell(t, operator, strings.ReplaceAll(h.blocks(t, "Upgrade", 1)[0], "a.example", host))
		h.awaitVoters(t, 3)
		h.shell(t, host, "cksum </proc/$(systemctl show --property=MainPID --value fencelock)/exe", sum)
	}
}

func (h *systemdHosts) takeSnapshot(t *testing.T) {
	h.shell(t, operator, "rm -f backup.db\n"+h.blocks(t, "Take a snapshot", 1)[0])
}

// replace brings the member that has joined back with its usual unit, which has no access to root's certificate.
func (h *systemdHosts) replace(t *testing.T) {
	host := h.members[2]
	blocks := h.blocks(t, "Replace a dead member", 3)
	h.shell(t, operator, blocks[0])
	h.shell(t, host, "rm /var/log/fencelock; systemctl start fencelock") // too early
	h.await(t, host, "grep 'member replace' /var/log/fencelock")

	refusal := h.shell(t, operator, "! "+strings.TrimSpace(blocks[1])+" --user oncall 2>&1", "only an administrator")
	if strings.Contains(refusal, "finish") {
		t.Errorf("got %s, want no advice to finish a replacement that was refused", refusal)
	}
	if out := h.shell(t, operator, blocks[1]); strings.Contains(out, "fencelock-certs") {
		t.Errorf("got %s, want none of the operator's paths", out)
	}

	h.shell(t, operator, blocks[2])
	h.await(t, host, "grep 'ready name=' /var/log/fencelock")
	h.awaitVoters(t, 3)
}

// restartInTurn checks that the loop of the manual restarts every member.
func (h *systemdHosts) restartInTurn(t *testing.T) {
	t.Helper()
	if out := h.shell(t, operator, h.blocks(t, "Stopping, rolling restarts", 1)[0]); strings.Count(out, "ready") != 3 {
		t.Fatalf("got %q, want three members to be ready", out)
	}
}

// replaceCAs follows the five steps of "If a key has leaked" in docs/operations/security.md.
func (h *systemdHosts) replaceCAs(t *testing.T) {
	copyToMembers := h.copyCertificates(t)
	copyShared := func() {
		h.shell(t, operator, strings.ReplaceAll(copyToMembers, "$host{,-peer}.{pem,key}", "{ca.pem,peer-ca.pem,jwt.key}"))
		h.updateClients(t)
	}

	h.shell(t, operator, "cp -r fencelock-certs leaked\n"+strings.TrimSpace(h.blocks(t, "Certificates", 1)[0])+" --tls-dir fresh")

	h.shell(t, operator, "for ca in ca.pem peer-ca.pem; do cat fresh/$ca >>fencelock-certs/$ca; done")
	copyShared()
	h.restartInTurn(t)

	h.shell(t, operator, "cp fresh/{*.example*,root.*,billing.*,oncall.*} fencelock-certs\n"+copyToMembers)
	h.updateClients(t)
	h.shell(t, operator, "cp fresh/ca.pem leaked; fencelock auth list --tls-dir leaked")

	h.shell(t, operator, "rm -r fencelock-certs; mv fresh fencelock-certs")
	copyShared()

	h.restartInTurn(t)
	h.shell(t, operator, "! FENCELOCK_CLIENT_REQUEST_TIMEOUT=5s fencelock auth list --tls-dir leaked")
	h.shell(t, backups, "systemctl start fencelock-backup")
}

// copyCertificates returns the commands that give every member its own certificates.
func (h *systemdHosts) copyCertificates(t *testing.T) (script string) {
	for _, host := range h.members {
		script += strings.Replace(h.blocks(t, "Renew certificates", 2)[1], "a.example", host, 1)
	}
	return script
}

// updateClients gives the service and the backup host their current files, and checks that they can still connect.
func (h *systemdHosts) updateClients(t *testing.T) {
	t.Helper()
	h.shell(t, operator, "ssh "+service+" mkdir -p new; scp fencelock-certs/{ca.pem,billing.pem,billing.key} "+service+":new")
	h.shell(t, service, "flock fencelock-certs mv new/* fencelock-certs")
	h.wantHolder(t)

	h.shell(t, operator, "scp fencelock-certs/{ca.pem,root.pem,root.key} "+backups+":fencelock-certs")
	loop := regexp.MustCompile(`(?s)for file .*done\n`).FindString(h.blocks(t, "Schedule backups", 2)[0])
	h.shell(t, backups, loop+"systemctl reset-failed; systemctl start fencelock-backup")
}

// renew checks that the members present their new certificates without a restart, and can also start with them.
func (h *systemdHosts) renew(t *testing.T) {
	presented := func(host string) string {
		const connect = "openssl s_client -cert fencelock-certs/root.pem -key fencelock-certs/root.key -connect "
		return h.shell(t, operator, connect+host+":2379 | openssl x509")
	}

	old := presented("a.example")
	h.shell(t, operator, h.blocks(t, "Renew certificates", 2)[0]+h.copyCertificates(t))
	h.updateClients(t)
	for _, host := range h.members {
		if got, want := presented(host), h.shell(t, operator, "cat fencelock-certs/"+host+".pem"); got != want || got == old {
			t.Errorf("%s presents\n%s\nwant the renewed certificate\n%s", host, got, want)
		}
	}
	h.restartInTurn(t)
}

func (h *systemdHosts) purge(t *testing.T) {
	h.shell(t, operator, "for name in orders/{2025,2026}/1; do fencelock lock $name -- fencelock kv put $name state paid; done")
	h.shell(t, operator, h.blocks(t, "When the store is full", 1)[0], "orders/")
	if out := h.shell(t, operator, "fencelock store usage orders/", "2026/"); strings.Contains(out, "2025/") {
		t.Errorf("got\n%s\nwant nothing under orders/2025/", out)
	}
}

func (h *systemdHosts) restore(t *testing.T) {
	wantRestored(t,
		func(args string) string { return h.shell(t, operator, "fencelock "+args) },
		func() { h.takeSnapshot(t) },
		func() {
			h.shell(t, operator, "fencelock history --limit 1000000 -o json", "billing/holder")
			for _, host := range h.members {
				h.shell(t, operator, "scp backup.db "+host+":backup.db")
			}
			h.restoreCopies(t)
		},
		func() (logs []string) {
			for _, host := range h.members {
				logs = append(logs, h.shell(t, host, "cat /var/log/fencelock"))
			}
			return logs
		})
	h.replaceHolder(t)
}

// restoreCopies restores the backup.db that each host has.
func (h *systemdHosts) restoreCopies(t *testing.T) {
	for _, host := range h.members {
		h.moveDataAway(t, host)
	}

	out := h.shell(t, h.members[0], h.blocks(t, "Restore a snapshot", 1)[0])
	for _, host := range h.members[1:] {
		h.shell(t, host, printedCommand(t, out, "snapshot restore"))
	}
	h.startMembers(t, h.blocks(t, "Restore with systemd", 2)[1]+"systemctl is-enabled fencelock")
}

// moveDataAway stops a host's member, and leaves it without data.
func (h *systemdHosts) moveDataAway(t *testing.T, host string) {
	t.Helper()
	script := h.blocks(t, "Restore with systemd", 2)[0]
	if host == mounted {
		script = "systemctl stop fencelock; cd " + dataDir + "; ls | grep -v lost+found | xargs -r mv -t $(mktemp -d)"
	}
	h.shell(t, host, script)
}

// restoreSurvivor empties two disks. The survivor has a record that is in no backup.
func (h *systemdHosts) restoreSurvivor(t *testing.T) {
	h.shell(t, operator, "fencelock lock orders --endpoints a.example:2379 -- fencelock kv put orders state survived")
	before := h.token(t)
	for _, host := range h.members[1:] {
		h.moveDataAway(t, host)
	}
	for _, host := range h.members[1:] {
		h.shell(t, host, "systemctl start fencelock")
	}

	blocks := h.blocks(t, "Restore from the last survivor", 4) // the last is for Compose
	h.shell(t, operator, "! {\n"+blocks[1]+"} 2>&1", "in use")
	h.shell(t, operator, blocks[0])
	h.shell(t, operator, blocks[1]+"stat -c 'mode %a' survivor.db", "TERM", "INDEX", "mode 600")
	h.shell(t, operator, blocks[2])
	h.restoreCopies(t)

	h.shell(t, operator, "fencelock lock orders -- fencelock kv get orders state", "survived")
	h.wantTokenAbove(t, before)
	h.shell(t, backups, "systemctl start fencelock-backup")
	h.replaceHolder(t)
}

// raiseQuota fills the store, and recovers without a purge.
func (h *systemdHosts) raiseQuota(t *testing.T) {
	setQuota := func(size string) {
		for _, host := range h.members {
			h.shell(t, host, "echo FENCELOCK_SERVER_QUOTA="+size+" >>/etc/fencelock/fencelock.env")
		}
		h.restartInTurn(t)
	}

	setQuota("16MiB")
	const fill = "head -c 500000 /dev/zero | fencelock lock ballast -- fencelock kv put ballast $RANDOM -"
	h.await(t, operator, fill+"; fencelock status | grep NOSPACE")

	setQuota("4GiB")
	h.shell(t, operator, "fencelock alarm clear")
}

// renewTooLate starts the members with expired certificates. After the renewal, they come back without further help.
func (h *systemdHosts) renewTooLate(t *testing.T) {
	const expire = `
expire() {
	openssl x509 -x509toreq -copy_extensions copy -in $1.pem -key $1.key -out request
	openssl x509 -req -copy_extensions copy -in request -CA $2.pem -CAkey $2.key -days 0 -out $1.pem
}
(cd fencelock-certs; expire root ca; for host in {a,b,d}.example; do expire $host ca; expire $host-peer peer-ca; done)
`
	h.shell(t, operator, expire+h.copyCertificates(t))
	for _, host := range h.members {
		h.shell(t, host, "rm /var/log/fencelock; systemctl restart fencelock")
		h.await(t, host, "grep expired /var/log/fencelock")
	}
	h.await(t, service, "test -s ended")

	h.shell(t, operator, h.blocks(t, "Renew certificates", 2)[0]+h.copyCertificates(t))
	h.awaitVoters(t, 3)
	h.shell(t, operator, "fencelock lock billing/holder -- true") // waits for the old holder's lease to expire
	h.replaceHolder(t)
}

// startAfresh checks that tokens also rise if all data is lost, and there is no backup.
func (h *systemdHosts) startAfresh(t *testing.T) {
	before := h.token(t)
	for _, host := range h.members {
		h.moveDataAway(t, host)
	}
	h.startMembers(t, "systemctl start fencelock")

	h.shell(t, operator, h.blocks(t, "Users", 1)[0])
	h.wantTokenAbove(t, before)
	h.replaceHolder(t)
}

// token takes a lock and returns its token.
func (h *systemdHosts) token(t *testing.T) int64 {
	t.Helper()
	token, err := strconv.ParseInt(h.shell(t, operator, "fencelock lock probe -- printenv FENCELOCK_TOKEN"), 10, 64)
	require.NoError(t, err)
	return token
}

func (h *systemdHosts) wantTokenAbove(t *testing.T, before int64) {
	t.Helper()
	if got := h.token(t); got <= before {
		t.Errorf("got the token %d after %d, want a higher one", got, before)
	}
}
