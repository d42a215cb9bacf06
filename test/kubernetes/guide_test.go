package kubernetes

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The guide's YAML blocks are excerpts of these files.
const (
	guideValues = top + "/test/deploy/testdata/values.yaml"
	guidePod    = top + "/test/deploy/testdata/pod.yaml"
)

// guide is a cluster on which the commands of docs/kubernetes.md are run.
type guide struct {
	*cluster
	page  *docpage.Page
	admin string // defines the shell function of that name
}

// The guide's commands work as they are written. Each step builds on those before it.
func TestGuide(t *testing.T) {
	g := &guide{cluster: startCluster(t, 3), page: docpage.Read(t, top+"/docs/kubernetes.md")}
	g.admin = g.page.Blocks(t, "Administer the cluster", 1)[0]
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"install", g.install},
		{"add a team", g.addTeam},
		{"back up", g.backUp},
		{"upgrade under load", g.upgrade},
		{"replace a lost volume", g.replaceVolume},
		{"restore", g.restore},
	} {
		if !t.Run(step.name, step.run) {
			return
		}
	}
}

const withoutCertManager = "tls: {certManager: false}\n"

func (g *guide) install(t *testing.T) {
	values, _, _ := strings.Cut(require.File(t, guideValues), "teams:")
	g.write(t, "values.yaml", values+withoutCertManager)
	g.run(t, g.page.Blocks(t, "Without cert-manager", 1)[0])
	g.run(t, g.page.Blocks(t, "Install", 1)[0])
	g.run(t, g.admin)
	g.refuses(t, "fencelock locks --cacert fencelock-certs/ca.pem --endpoints fencelock-0.fencelock-peers.fencelock.svc:2379", "user")
}

func (g *guide) addTeam(t *testing.T) {
	g.write(t, "values.yaml", require.File(t, guideValues)+withoutCertManager)
	g.run(t, g.page.Blocks(t, "Add a team", 1)[0])
	g.write(t, "pod.yaml", require.File(t, guidePod))
	g.run(t, "kubectl create -f pod.yaml")
	if phase, log := g.outcome(t, "hello"); phase != "Succeeded" {
		t.Fatalf("the guide's pod: got %s, want Succeeded:\n%s", phase, log)
	}
	if history := g.run(t, g.admin+"admin history billing/hello -o json"); !strings.Contains(history, "k8s/billing/api") {
		t.Errorf("the history does not name the service account:\n%s", history)
	}

	g.startPod(t, "trespasser", "fencelock lock orders/hello -- true")
	if phase, log := g.outcome(t, "trespasser"); phase != "Failed" || !strings.Contains(log, "permission denied") {
		t.Errorf("outside its prefix: got %s, want a refusal:\n%s", phase, log)
	}
}

func (g *guide) backUp(t *testing.T) {
	g.run(t, `kubectl -n fencelock create job now --from cronjob/fencelock-backup
		kubectl -n fencelock wait --for condition=Complete job/now --timeout 2m
		fencelock snapshot verify "$(ls "$HOME"/volumes/*-readwriteonce-*/*.db | tail -n 1)"`)
}

func (g *guide) upgrade(t *testing.T) {
	g.underLoad(t, "upgrade", func() {
		g.run(t, `sed -i 's/tag: "1"/tag: "2"/' values.yaml
			helm upgrade fencelock deploy/helm/fencelock -n fencelock -f values.yaml --wait`)
	})
	got := g.run(t, "kubectl -n fencelock get pods -l app.kubernetes.io/component=member -o jsonpath='{.items[*].spec.containers[0].image}'")
	if strings.Count(got, "fencelock:2") != 3 {
		t.Errorf("got the images %s, want the new one three times", got)
	}
}

func (g *guide) replaceVolume(t *testing.T) {
	g.underLoad(t, "replace", func() {
		g.run(t, g.admin+g.page.Blocks(t, "Replace a lost volume", 1)[0])
		g.run(t, "kubectl -n fencelock wait --for condition=Ready pod/fencelock-2 --timeout 5m")
		// Kubernetes would now take down another member, so the new one must have a vote.
		if status := g.run(t, g.admin); strings.Contains(status, "learner") {
			t.Errorf("the new member is ready before it votes:\n%s", status)
		}
	})
}

// A restore brings back the snapshot's records, and tokens keep rising.
func (g *guide) restore(t *testing.T) {
	const put = `fencelock lock billing/record -- sh -c 'fencelock kv put billing/record state %s >/dev/null && echo $FENCELOCK_TOKEN'`
	g.runPod(t, "before-backup", fmt.Sprintf(put, "saved"))
	g.run(t, g.admin+g.page.Blocks(t, "Backups", 1)[0])
	before := number(t, g.runPod(t, "after-backup", fmt.Sprintf(put, "unsaved")))

	g.run(t, strings.Join(g.page.Blocks(t, "Restore a snapshot", 3), ""))

	if got := g.runPod(t, "read", "fencelock kv get billing/record state --peek"); got != "saved" {
		t.Errorf("got the record %q, want the snapshot's", got)
	}
	if after := number(t, g.runPod(t, "after-restore", fmt.Sprintf(put, "restored"))); after <= before {
		t.Errorf("got the token %d after the restore, want more than %d", after, before)
	}
	g.run(t, g.admin)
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
		phase, log := g.outcome(t, pod)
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

// outcome waits for a pod to end, and returns its phase and its log.
func (g *guide) outcome(t *testing.T, pod string) (phase, log string) {
	t.Helper()
	getPhase := "kubectl -n billing get pod " + pod + " -o jsonpath='{.status.phase}'"
	g.await(t, getPhase+" | grep -qE 'Succeeded|Failed'")
	return g.run(t, getPhase), g.run(t, "kubectl -n billing logs "+pod)
}

// runPod runs a shell script in a pod of the team, and returns its output.
func (g *guide) runPod(t *testing.T, name, script string) string {
	t.Helper()
	g.startPod(t, name, script)
	phase, log := g.outcome(t, name)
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
