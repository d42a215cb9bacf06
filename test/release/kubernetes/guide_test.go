//go:build release

package kubernetes

import (
	"fmt"
	"regexp"
	"slices"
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
	guideIssuers = top + "/test/release/deploy/testdata/renamed-issuer.yaml"
)

// guide is a cluster on which the commands of docs/operations/kubernetes.md and docs/operations/kubernetes-operations.md are run.
type guide struct {
	*cluster
	page  *docpage.Page
	admin string // defines the shell function of that name

	holder  string // the pod that holds a lock, if any
	holders int    // how many such pods have been started
}

// step is a procedure of the guide, with what the guide promises to a holder.
type step struct {
	name string
	run  func(*testing.T)
	lock outcome
}

// The guide's commands work as they are written, one procedure after the other on the same cluster.
func TestGuide(t *testing.T) {
	g := newGuide(t, startCluster(t, 3))
	for _, s := range g.steps() {
		if !t.Run(s.name, func(t *testing.T) { g.withHolder(t, s) }) {
			return
		}
	}
}

func newGuide(t *testing.T, c *cluster) *guide {
	t.Helper()
	text := require.File(t, top, "docs/operations/kubernetes.md") + require.File(t, top, "docs/operations/kubernetes-operations.md")
	g := &guide{cluster: c, page: docpage.Parse(text)}
	g.admin = strings.TrimSuffix(g.page.Blocks(t, "Administer the cluster", 1)[0], "admin status\n")
	return g
}

// steps lists the procedures. Each builds on those before it.
func (g *guide) steps() []step {
	return []step{
		{"install", g.install, noHolder},
		{"add a team", g.addTeam, noHolder},
		{"run a scheduled job", g.runCronJob, kept},
		{"refuse another number of members", g.refuseMembers, kept},
		{"drain the first member", g.drain, kept},
		{"refuse an upgrade without it", g.refuseUpgrade, kept},
		{"open the console without it", g.openConsole, kept},
		{"back up without it", g.backUp, kept},
		{"remove a team without it", g.removeTeam, kept},
		{"bring it back", g.uncordon, kept},
		{"read the logs", g.readLogs, kept},
		{"renew the certificates", g.renew, kept},
		{"grow the volumes", g.growVolumes, kept},
		{"roll back and upgrade under load", g.upgrade, kept},
		{"raise the quota of a full store", g.raiseQuota, kept},
		{"replace a lost volume", g.replaceVolume, kept},
		{"replace the volume of a dead node", g.replaceNode, kept},
		{"repair members that cannot start", g.restartAll, lost},
		{"replace a leaked key", g.replaceKeys, lost},
		{"restore the last survivor", g.restoreSurvivor, lost},
		{"restore a scheduled backup to one member", g.restore, lost},
		{"one member becomes three", g.becomeThree, lost},
		{"uninstall", g.uninstall, noHolder},
	}
}

const (
	withoutCertManager = "tls: {certManager: false}\n"

	firstHost         = "fencelock-0.fencelock-peers.fencelock.svc"
	awaitMembers      = "kubectl -n fencelock rollout status statefulset fencelock"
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
	g.wantAuthRequired(t)
}

// wantAuthRequired checks that neither an anonymous caller nor a command in a member's pod is root.
func (g *guide) wantAuthRequired(t *testing.T) {
	t.Helper()
	g.wantRefusal(t, "fencelock locks --cacert fencelock-certs/ca.pem --endpoints "+firstHost+":2379", "user")
	g.wantRefusal(t, "kubectl -n fencelock exec fencelock-0 -c fencelock -- /fencelock auth list", "auth list")

	const curl = "curl -fsS --noproxy '*' --cacert fencelock-certs/ca.pem https://" + firstHost + ":2382/v1/locks"
	g.wantRefusal(t, curl, "401")
	g.run(t, curl+" --cert fencelock-certs/root.pem --key fencelock-certs/root.key")
}

func (g *guide) addTeam(t *testing.T) {
	g.write(t, "values.yaml", require.File(t, guideValues)+holderTeam+withoutCertManager)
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
	// A backup that ran on schedule during a later step would be fetched instead of this one.
	g.run(t, `kubectl -n fencelock patch cronjob fencelock-backup -p '{"spec": {"suspend": true}}'`)

	g.runPod(t, "before-backup", fmt.Sprintf(putRecord, "saved"))
	g.run(t, `kubectl -n fencelock create job first --from cronjob/fencelock-backup --dry-run=client -o json |
			jq '.spec.template.spec.tolerations = [{operator: "Exists"}]' | kubectl create -f -
		kubectl -n fencelock wait --for condition=Complete job/first --timeout 5m`)
}

func (g *guide) removeTeam(t *testing.T) {
	values, _, _ := strings.Cut(require.File(t, guideValues), "teams:")
	g.write(t, "values.yaml", values+"teams:\n"+holderTeam+withoutCertManager)
	g.withoutRestarts(t, func() { g.run(t, g.page.Blocks(t, "Remove a team", 1)[0]) })

	g.startPod(t, "removed", "fencelock lock billing/hello --try -- true")
	if phase, log := g.awaitExit(t, "removed"); phase != "Failed" || !strings.Contains(log, "k8s/billing/api") {
		t.Errorf("the removed team's pod: got %s, want a refusal of its user:\n%s", phase, log)
	}

	g.write(t, "values.yaml", require.File(t, guideValues)+holderTeam+withoutCertManager)
	g.run(t, helmUpgrade)
}

func (g *guide) uncordon(t *testing.T) {
	g.run(t, "kubectl uncordon node-1 node-2 node-3")
	g.run(t, awaitMembers)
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
// fencelock-1, and the repair rolls out the new version. To save two rollouts, that one also brings the issuer's two names, and a quota
// that the next step can fill.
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
		g.write(t, "values.yaml", require.File(t, g.work, "values.yaml")+require.File(t, guideIssuers)+smallQuota)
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
	node := g.nodeOf(t, "fencelock-1")
	terms := "[{matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [" + node + "]}]}]"
	g.write(t, "stall.yaml", "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: "+terms+"}}}")

	g.run(t, helmUpgrade+" -f stall.yaml")
	g.await(t, "kubectl -n fencelock get pod fencelock-1 | grep -q Pending")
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

// nodeOf returns the name of the node on which a member runs.
func (g *guide) nodeOf(t *testing.T, member string) string {
	t.Helper()
	return g.run(t, "kubectl -n fencelock get pod "+member+" -o jsonpath='{.spec.nodeName}'")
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
