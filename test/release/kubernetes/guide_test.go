//go:build release

package kubernetes

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The guide's YAML blocks are excerpts of these files.
const (
	guideValues  = top + "/test/release/deploy/testdata/values.yaml"
	guidePod     = top + "/test/release/deploy/testdata/pod.yaml"
	guideCronJob = top + "/test/release/deploy/testdata/cronjob.yaml"
)

// guide is a cluster on which the commands of docs/operations/kubernetes.md and docs/operations/kubernetes-operations.md are run.
type guide struct {
	*cluster
	page  *docpage.Page
	admin string // defines the shell function of that name
}

// The guide's commands work as they are written. Each step builds on those before it.
func TestGuide(t *testing.T) {
	text := require.File(t, top, "docs/operations/kubernetes.md") + require.File(t, top, "docs/operations/kubernetes-operations.md")
	g := &guide{cluster: startCluster(t, 3), page: docpage.Parse(text)}
	g.admin = strings.TrimSuffix(g.page.Blocks(t, "Administer the cluster", 1)[0], "admin status\n")

	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"install", g.install},
		{"add a team", g.addTeam},
		{"run a scheduled job", g.runCronJob},
		{"refuse another number of members", g.refuseMembers},
		{"drain the first member", g.drain},
		{"refuse an upgrade without it", g.refuseUpgrade},
		{"open the console without it", g.openConsole},
		{"back up without it", g.backUp},
		{"remove a team without it", g.removeTeam},
		{"bring it back", g.uncordon},
		{"read the logs", g.readLogs},
		{"grow the volumes", g.growVolumes},
		{"roll back and upgrade under load", g.upgrade},
		{"replace a lost volume", g.replaceVolume},
		{"restore a scheduled backup to one member", g.restore},
		{"one member becomes three", g.becomeThree},
		{"uninstall", g.uninstall},
	} {
		if !t.Run(step.name, step.run) {
			return
		}
	}
}

const (
	withoutCertManager = "tls: {certManager: false}\n"

	helmUpgrade       = "helm upgrade fencelock deploy/helm/fencelock -n fencelock -f values.yaml"
	getMembers        = "kubectl -n fencelock get pods -l app.kubernetes.io/component=member"
	enforceRestricted = "kubectl label namespace %s pod-security.kubernetes.io/enforce=restricted"

	// putRecord writes a record, and prints the token.
	putRecord = `fencelock lock billing/record -- sh -c 'fencelock kv put billing/record state %s >/dev/null && echo $FENCELOCK_TOKEN'`
)

func (g *guide) install(t *testing.T) {
	values, _, _ := strings.Cut(require.File(t, guideValues), "teams:")
	g.write(t, "values.yaml", values+withoutCertManager)
	g.run(t, g.page.Blocks(t, "Without cert-manager", 1)[0])
	g.run(t, fmt.Sprintf(enforceRestricted, "fencelock"))
	g.run(t, g.page.Blocks(t, "Install", 1)[0])

	g.run(t, g.admin+"admin status")
	g.wantRefusal(t, "fencelock locks --cacert fencelock-certs/ca.pem --endpoints fencelock-0.fencelock-peers.fencelock.svc:2379", "user")
}

func (g *guide) addTeam(t *testing.T) {
	g.write(t, "values.yaml", require.File(t, guideValues)+withoutCertManager)
	g.run(t, g.page.Blocks(t, "Add a team", 1)[0])
	g.run(t, fmt.Sprintf(enforceRestricted, "billing"))

	g.write(t, "pod.yaml", require.File(t, guidePod))
	g.run(t, "kubectl create -f pod.yaml")
	if phase, log := g.awaitExit(t, "hello"); phase != "Succeeded" {
		t.Fatalf("the guide's pod: got %s, want Succeeded:\n%s", phase, log)
	}
	if history := g.run(t, g.admin+"admin history billing/hello -o json"); !strings.Contains(history, "k8s/billing/api") {
		t.Errorf("the history does not name the service account:\n%s", history)
	}

	g.startPod(t, "trespasser", "fencelock lock orders/hello -- true")
	if phase, log := g.awaitExit(t, "trespasser"); phase != "Failed" || !strings.Contains(log, "permission denied") {
		t.Errorf("outside its prefix: got %s, want a refusal:\n%s", phase, log)
	}
}

// Two starts of the CronJob do not both run the same tick.
func (g *guide) runCronJob(t *testing.T) {
	g.write(t, "cronjob.yaml", require.File(t, guideCronJob)+"  suspend: true\n")
	logs := g.run(t, `kubectl create -f cronjob.yaml
		kubectl -n billing create job first --from cronjob/report
		kubectl -n billing create job second --from cronjob/report
		kubectl -n billing wait --for condition=Complete job/first job/second --timeout 5m
		kubectl -n billing logs -l job-name`)

	runs := regexp.MustCompile(`(?m)^report for \d.*`).FindAllString(logs, -1)
	if len(runs) == 0 || (len(runs) > 1 && runs[0] == runs[1]) {
		t.Errorf("got the runs %q, want one per tick:\n%s", runs, logs)
	}
}

func (g *guide) refuseMembers(t *testing.T) {
	g.withoutRestarts(t, func() {
		g.wantRefusal(t, helmUpgrade+" --set members=1", "members cannot change")
		g.wantRefusal(t, helmUpgrade+" --set members=5", "members cannot change")
	})
}

// drain evicts fencelock-0. Its volume is local to the drained node, so its new pod stays pending.
func (g *guide) drain(t *testing.T) {
	g.run(t, `node=$(kubectl -n fencelock get pod fencelock-0 -o jsonpath='{.spec.nodeName}')
		kubectl drain $node --pod-selector app.kubernetes.io/component=member`)
	g.await(t, "kubectl -n fencelock get pod fencelock-0 | grep -q Pending")
	g.run(t, g.admin+"admin auth list")
}

func (g *guide) refuseUpgrade(t *testing.T) {
	check := strings.Replace(g.page.Blocks(t, "Upgrade", 2)[0], "30s", "1s", 1)
	g.wantRefusal(t, check, "timed out")
	g.withoutRestarts(t, func() { g.wantRefusal(t, helmUpgrade+" --set-string image.tag=2", "upgradeWhileUnready") })
}

func (g *guide) openConsole(t *testing.T) {
	g.run(t, "("+g.page.Blocks(t, "Open the console", 1)[0]+") >console.log 2>&1 &") // ends with the cluster
	g.await(t, "grep -q Forwarding console.log")

	page := g.run(t, `curl -fsSL --noproxy '*' --cacert ca.crt --user ":$(head -n 1 console.log)" https://localhost:2382`)
	if !strings.Contains(page, "fencelock-admin-alice") {
		t.Errorf("the console does not name the administrator:\n%s", page)
	}
}

// backUp creates the backup that the restore step fetches. Its volume may be on the drained node, so the job tolerates all taints.
func (g *guide) backUp(t *testing.T) {
	g.runPod(t, "before-backup", fmt.Sprintf(putRecord, "saved"))
	g.run(t, `kubectl -n fencelock create job first --from cronjob/fencelock-backup --dry-run=client -o json |
			jq '.spec.template.spec.tolerations = [{operator: "Exists"}]' | kubectl create -f -
		kubectl -n fencelock wait --for condition=Complete job/first --timeout 5m`)
}

func (g *guide) removeTeam(t *testing.T) {
	values, _, _ := strings.Cut(require.File(t, guideValues), "teams:")
	g.write(t, "values.yaml", values+withoutCertManager)
	g.withoutRestarts(t, func() { g.run(t, g.page.Blocks(t, "Remove a team", 1)[0]) })

	g.startPod(t, "removed", "fencelock lock billing/hello --try -- true")
	if phase, log := g.awaitExit(t, "removed"); phase != "Failed" || !strings.Contains(log, "k8s/billing/api") {
		t.Errorf("the removed team's pod: got %s, want a refusal of its user:\n%s", phase, log)
	}

	g.write(t, "values.yaml", require.File(t, guideValues)+withoutCertManager)
	g.run(t, helmUpgrade)
}

func (g *guide) uncordon(t *testing.T) {
	g.run(t, `kubectl uncordon node-1 node-2 node-3
		kubectl -n fencelock rollout status statefulset fencelock`)
}

// readLogs runs the runbook's commands that print a log, except for "logs --previous", which needs a crashed container.
func (g *guide) readLogs(t *testing.T) {
	names := strings.NewReplacer("TEAM logs POD", "billing logs hello", "TEAM", "billing", "POD", "fencelock-1", "JOB", "first")
	commands := regexp.MustCompile("kubectl -n \\w+ logs [^`]+").FindAllString(require.File(t, top, "docs/operations/runbook.md"), -1)
	slices.Sort(commands)

	for _, command := range slices.Compact(commands) {
		if !strings.Contains(command, "--previous") && g.run(t, names.Replace(command)) == "" {
			t.Errorf("%s printed nothing", command)
		}
	}
}

func (g *guide) growVolumes(t *testing.T) {
	g.run(t, `printf 'storage: {size: 16Gi}\nbackup: {size: 60Gi}\n' >>values.yaml`)
	g.withoutRestarts(t, func() { g.run(t, g.page.Blocks(t, "Grow the volumes", 1)[0]) })

	got := g.run(t, "kubectl -n fencelock get pvc -o jsonpath='{.items[*].spec.resources.requests.storage}'")
	if want := "16Gi 16Gi 16Gi 60Gi"; got != want {
		t.Errorf("got claims for %s, want %s", got, want)
	}
}

// upgrade recovers from a bad image in both ways: by a rollback, and by an upgrade to a good image. That upgrade gets stuck at
// fencelock-1, and the repair rolls out the new version.
func (g *guide) upgrade(t *testing.T) {
	blocks := g.page.Blocks(t, "Upgrade", 2)
	deployBadImage := func() {
		g.run(t, blocks[0])
		g.wantRefusal(t, helmUpgrade+" --set image.tag=missing --cleanup-on-fail --timeout 5s", "UPGRADE FAILED")
		g.await(t, "kubectl -n fencelock get pod fencelock-2 | grep -q ImagePull")
	}

	g.underLoad(t, "upgrade", func() {
		deployBadImage()
		g.run(t, g.page.Blocks(t, "Roll back", 1)[0])

		deployBadImage()
		g.stallRollout(t)
		g.run(t, `sed -i 's/tag: "1"/tag: "2"/' values.yaml`)
		g.wantRefusal(t, helmUpgrade, "not ready (fencelock-1)")

		g.run(t, g.page.Blocks(t, "Repair a stuck rollout", 1)[0])
		g.run(t, g.admin+blocks[1])
	})

	got := g.run(t, getMembers+" -o jsonpath='{.items[*].spec.containers[0].image}'")
	if strings.Count(got, "fencelock:2") != 3 {
		t.Errorf("got the images %s, want the new one three times", got)
	}
}

// stallRollout bars the members from the node that has the volume of fencelock-1, and waits until the rollout reaches that pod.
func (g *guide) stallRollout(t *testing.T) {
	t.Helper()
	node := g.run(t, "kubectl -n fencelock get pod fencelock-1 -o jsonpath='{.spec.nodeName}'")
	terms := "[{matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [" + node + "]}]}]"
	g.write(t, "stall.yaml", "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: "+terms+"}}}")

	g.run(t, helmUpgrade+" -f stall.yaml")
	g.await(t, "kubectl -n fencelock get pod fencelock-1 | grep -q Pending")
}

func (g *guide) replaceVolume(t *testing.T) {
	g.underLoad(t, "replace", func() {
		g.run(t, g.admin+g.page.Blocks(t, "Replace a lost volume", 1)[0])
		g.run(t, "kubectl -n fencelock wait --for condition=Ready pod/fencelock-2 --timeout 5m")
		// Kubernetes would now take down another member, so the new one must have a vote.
		if status := g.run(t, g.admin+"admin status"); strings.Contains(status, "learner") {
			t.Errorf("the new member is ready before it votes:\n%s", status)
		}
	})
}

// restore restores to a single member. That needs fewer restarts, and gives the next step a cluster of one to grow.
func (g *guide) restore(t *testing.T) {
	g.run(t, g.page.Blocks(t, "Fetch a scheduled backup", 1)[0])
	g.run(t, "echo 'members: 1' >>values.yaml")

	commands := strings.Join(g.page.Blocks(t, "Restore a snapshot", 3), "")
	g.wantRestored(t, "one", strings.Replace(commands, " fencelock-1 fencelock-2;", ";", 1))
}

func (g *guide) becomeThree(t *testing.T) {
	g.run(t, g.admin+g.page.Blocks(t, "Backups", 1)[0])
	g.run(t, "sed -i 's/members: 1/members: 3/' values.yaml")
	g.wantRestored(t, "three", strings.Join(g.page.Blocks(t, "Restore a snapshot", 3), ""))

	if status := g.run(t, g.admin+"admin status"); strings.Count(status, "follower") != 2 {
		t.Errorf("got the status\n%s\nwant two followers", status)
	}
}

func (g *guide) uninstall(t *testing.T) {
	blocks := g.page.Blocks(t, "Uninstall", 2)
	g.run(t, blocks[0])
	g.await(t, `test -z "$(`+getMembers+` -o name)"`)
	g.run(t, "kubectl -n fencelock get pvc/data-fencelock-{0,1,2} pvc/fencelock-backup secret/fencelock-tls")

	g.run(t, blocks[1])
	if left := g.run(t, "kubectl get pvc -A -o name"); left != "" {
		t.Errorf("got the claims %s, want none", left)
	}
}

// wantRestored checks that the commands bring back the record in backup.db, and that tokens keep rising.
func (g *guide) wantRestored(t *testing.T, name, commands string) {
	t.Helper()
	before := number(t, g.runPod(t, name+"-before", fmt.Sprintf(putRecord, "unsaved")))

	g.run(t, commands)

	if got := g.runPod(t, name+"-read", "fencelock kv get billing/record state --peek"); got != "saved" {
		t.Errorf("got the record %q, want the snapshot's", got)
	}
	if after := number(t, g.runPod(t, name+"-after", fmt.Sprintf(putRecord, "saved"))); after <= before {
		t.Errorf("got the token %d after the restore, want more than %d", after, before)
	}
}

// withoutRestarts checks that change neither replaces a member's pod nor tells Kubernetes to.
func (g *guide) withoutRestarts(t *testing.T, change func()) {
	t.Helper()
	const state = getMembers + ` -o jsonpath='{.items[*].metadata.uid} {.items[*].metadata.deletionTimestamp}'
		kubectl -n fencelock get statefulset fencelock -o jsonpath='{.spec.replicas} {.spec.template}'`
	before := g.run(t, state)

	change()

	if after := g.run(t, state); after != before {
		t.Errorf("got the members\n%s\nwant them unchanged:\n%s", after, before)
	}
}

// underLoad calls disturb while one pod holds a lock and two others increment a fenced counter. No holder may lose its
// lock, and the counter must pass through every value exactly once.
func (g *guide) underLoad(t *testing.T, name string, disturb func()) {
	t.Helper()
	holder, counters := name+"-holder", []string{name + "-counter-a", name + "-counter-b"}
	pods := append([]string{holder}, counters...)
	g.startPod(t, holder, "fencelock lock billing/held -- sh -c 'echo held; until [ -e /tmp/stop ]; do sleep 1; done'")
	for _, pod := range counters {
		g.startPod(t, pod, "lock=billing/"+name+"\n"+require.File(t, "testdata/count.sh"))
	}
	for _, pod := range pods {
		g.await(t, "kubectl -n billing logs "+pod+" | grep -q .")
	}

	disturb()

	var counts []int
	for _, pod := range pods {
		_, stopErr := g.try("kubectl -n billing exec " + pod + " -- touch /tmp/stop") // fails if the pod has ended
		phase, log := g.awaitExit(t, pod)
		if phase != "Succeeded" {
			t.Fatalf("%s: got %s, want Succeeded: %v\n%s", pod, phase, stopErr, log[max(0, len(log)-2000):])
		}
		for line := range strings.Lines(log) {
			if count, ok := strings.CutPrefix(line, "wrote "); ok {
				counts = append(counts, number(t, count))
			}
		}
	}

	slices.Sort(counts)
	for i, count := range counts {
		if count != i+1 {
			t.Fatalf("increment %d wrote %d", i+1, count)
		}
	}

	if got := number(t, g.runPod(t, name+"-total", "fencelock kv get billing/"+name+" count --peek")); got != len(counts) {
		t.Errorf("the counter is at %d after %d increments", got, len(counts))
	}
	t.Logf("%d increments", len(counts))
}

// startPod starts the guide's pod under another name, with a shell script in place of its command.
func (g *guide) startPod(t *testing.T, name, script string) {
	t.Helper()
	g.write(t, "patch.json", fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {"containers": [
		{"name": "hello", "image": "registry.example/shell:1", "args": ["sh", "-ec", %q]}]}}`, name, strings.ReplaceAll(script, "$", "$$")))
	g.run(t, "kubectl patch --local -f pod.yaml --patch-file patch.json -o json | kubectl create -f -")
}

// awaitExit waits for a pod to end, and returns its phase and its log.
func (g *guide) awaitExit(t *testing.T, pod string) (phase, log string) {
	t.Helper()
	getPhase := "kubectl -n billing get pod " + pod + " -o jsonpath='{.status.phase}'"
	g.await(t, getPhase+" | grep -qE 'Succeeded|Failed'")
	return g.run(t, getPhase), g.run(t, "kubectl -n billing logs "+pod)
}

// runPod runs a shell script in a pod of the team, and returns its output.
func (g *guide) runPod(t *testing.T, name, script string) string {
	t.Helper()
	g.startPod(t, name, script)
	phase, log := g.awaitExit(t, name)
	if phase != "Succeeded" {
		t.Fatalf("%s: got %s, want Succeeded:\n%s", script, phase, log)
	}
	return log
}

func number(t *testing.T, text string) int {
	t.Helper()
	n, err := strconv.Atoi(strings.TrimSpace(text))
	require.NoError(t, err)
	return n
}
