//go:build release

package kubernetes

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// outcome says what becomes of a lock that is held during a step.
type outcome int

const (
	noHolder outcome = iota
	kept
	lost
)

// holderTeam continues the guide's values. The holder has a team of its own, which stays while the guide's team is removed.
const holderTeam = "  shop: {namespace: billing, serviceAccounts: [default], prefixes: [shop/]}\n"

// withHolder runs a step while a pod holds a lock. The same pod holds it through consecutive steps, until one ends the lock.
func (g *guide) withHolder(t *testing.T, s step) {
	t.Helper()
	if s.lock != noHolder && g.holder == "" {
		g.startHolder(t)
	}

	s.run(t)

	if s.lock == kept { // the check opens a new connection, so it also tries the certificates and the login
		if _, err := g.try("kubectl -n billing exec " + g.holder + " -- sh -c 'fencelock check $(cat /tmp/held)'"); err != nil {
			t.Errorf("got %v, want the holder to have its lock:\n%s", err, g.run(t, "kubectl -n billing logs "+g.holder))
		}
	}
	if s.lock == lost {
		if phase, log := g.awaitExit(t, g.holder); phase != "Failed" || !strings.Contains(log, "lost") {
			t.Errorf("got the holder's phase %s, want it to report the loss of its lock:\n%s", phase, log)
		}
		g.holder = ""
	}
}

// startHolder starts the holder on the node of fencelock-0, which no step cuts off.
func (g *guide) startHolder(t *testing.T) {
	t.Helper()
	g.holders++
	g.holder = fmt.Sprint("holder-", g.holders)

	script := "exec fencelock lock shop/held -- sh -c 'echo $FENCELOCK_SEQUENCER >/tmp/held; exec sleep inf'"
	edit := fmt.Sprintf(`jq '.spec += {serviceAccountName: "default", nodeName: %q}'`, g.nodeOf(t, "fencelock-0"))
	g.run(t, g.printPod(t, g.holder, script)+" | "+edit+" | kubectl create -f -")
	g.await(t, "kubectl -n billing exec "+g.holder+" -- test -s /tmp/held")
}

// underLoad calls disturb while two pods increment a fenced counter, which must pass through every value exactly once.
func (g *guide) underLoad(t *testing.T, name string, disturb func()) {
	t.Helper()
	pods := []string{name + "-counter-a", name + "-counter-b"}
	for _, pod := range pods {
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
	g.run(t, g.printPod(t, name, script)+" | kubectl create -f -")
}

// printPod returns a command that prints the pod for startPod as JSON.
func (g *guide) printPod(t *testing.T, name, script string) string {
	t.Helper()
	g.write(t, "patch.json", fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {"containers": [
		{"name": "hello", "image": "registry.example/shell:1", "args": ["sh", "-ec", %q]}]}}`, name, strings.ReplaceAll(script, "$", "$$")))
	return "kubectl patch --local -f pod.yaml --patch-file patch.json -o json"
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
