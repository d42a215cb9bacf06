//go:build release

package kubernetes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// release is an installation of the chart in a cluster without nodes. The real controller creates and replaces its pods,
// and the test says which of them are ready.
type release struct {
	*cluster
	namespace string
}

// startController starts a cluster without nodes, and runs the StatefulSet controller in it with the given extra flags.
func startController(t *testing.T, flags string) *cluster {
	t.Helper()
	c := startCluster(t, 0)
	c.write(t, "values.yaml", require.File(t, guideValues)+"tls: {certManager: false}\n")
	c.run(t, `kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
		--controllers statefulset,garbagecollector,pvc-protection `+flags+` >controller.log 2>&1 &`)
	return c
}

// newRelease installs the chart in a namespace of its own. No pod is ready yet.
func (c *cluster) newRelease(t *testing.T, namespace, flags string) release {
	t.Helper()
	r := release{c, namespace}
	r.run(t, r.upgrade("--install --create-namespace "+flags))
	r.awaitImage(t, 0, "1")
	return r
}

func (r release) upgrade(flags string) string {
	return "helm upgrade fencelock deploy/helm/fencelock -f values.yaml --no-hooks -n " + r.namespace + " " + flags
}

func (r release) kubectl(args string) string { return "kubectl -n " + r.namespace + " " + args }

// setReady waits for the pods to exist, and sets their Ready condition as a kubelet would.
func (r release) setReady(t *testing.T, status string, ordinals ...int) {
	t.Helper()
	patch := fmt.Sprintf(`{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": %q}]}}`, status)
	for _, ordinal := range ordinals {
		r.await(t, r.kubectl(fmt.Sprintf("patch pod fencelock-%d --subresource status -p '%s'", ordinal, patch)))
	}
}

func (r release) awaitImage(t *testing.T, ordinal int, tag string) {
	t.Helper()
	r.await(t, r.kubectl(fmt.Sprintf("get pod fencelock-%d -o jsonpath='{.spec.containers[0].image}' | grep -q ':%s$'", ordinal, tag)))
}

// The chart refuses the upgrades that would cost the cluster its majority, and no others.
func TestUpgradeChecks(t *testing.T) {
	c := startController(t, "")
	const newImage = "--set-string image.tag=2"

	t.Run("a member is not ready", func(t *testing.T) {
		r := c.newRelease(t, "unready", "")
		r.setReady(t, "True", 1, 2)
		for _, flags := range []string{newImage, "--set env.A=b", "--set podLabels.a=b", "--set resources.limits.memory=4Gi"} {
			r.wantRefusal(t, r.upgrade(flags), "not ready (fencelock-0)")
		}

		r.run(t, r.upgrade("--set teams=null,admins={bob},backup.keep=3"))
		r.run(t, r.upgrade(newImage+" --set upgradeWhileUnready=true"))
		r.awaitImage(t, 2, "2") // Kubernetes does stop a second member
		r.run(t, r.upgrade(newImage+" --set teams=null"))
		r.run(t, "helm rollback fencelock 1 --no-hooks -n "+r.namespace)
	})

	t.Run("a pod is terminating or missing", func(t *testing.T) {
		r := c.newRelease(t, "missing", "")
		r.setReady(t, "True", 0, 1, 2)
		r.run(t, r.kubectl(`patch pod fencelock-2 -p '{"metadata": {"finalizers": ["test.example/hold"]}}'`))
		r.run(t, r.kubectl("scale statefulset fencelock --replicas 2"))
		r.await(t, r.kubectl("get pod fencelock-2 -o yaml | grep -q deletionTimestamp"))
		r.wantRefusal(t, r.upgrade(newImage), "not ready (fencelock-2)")

		r.run(t, r.kubectl(`patch pod fencelock-2 -p '{"metadata": {"finalizers": null}}'`))
		r.run(t, r.kubectl("wait --for delete pod/fencelock-2"))
		r.wantRefusal(t, r.upgrade(newImage), "not ready (fencelock-2)")
	})

	t.Run("a bad image is repaired", func(t *testing.T) {
		r := c.newRelease(t, "repair", "")
		r.run(t, r.upgrade(newImage+" --dry-run=server")) // the very first image may be the bad one
		r.setReady(t, "True", 0, 1, 2)
		r.run(t, r.upgrade("--set image.tag=bad"))
		r.awaitImage(t, 2, "bad")
		r.run(t, r.upgrade(newImage))
		r.awaitImage(t, 2, "2")

		// In the middle of a rollout, yet another image would stop fencelock-2 again.
		r.setReady(t, "True", 2)
		r.awaitImage(t, 1, "2")
		r.wantRefusal(t, r.upgrade("--set-string image.tag=3"), "not ready (fencelock-1)")

		// Going back restarts no ready member.
		r.setReady(t, "False", 2)
		r.run(t, r.upgrade(""))
	})

	t.Run("only a restore changes the number of members", func(t *testing.T) {
		r := c.newRelease(t, "members", "--set members=1")
		const refusal = "members cannot change from 1 to 3"
		r.wantRefusal(t, r.upgrade("--set upgradeWhileUnready=true"), refusal)

		// This is what Argo CD does.
		r.wantRefusal(t, "helm template fencelock deploy/helm/fencelock -f values.yaml -n members | kubectl apply --dry-run=server -f -",
			"updates to statefulset spec")

		r.run(t, "helm uninstall fencelock -n members")
		r.wantRefusal(t, r.upgrade("--install"), refusal)
		r.run(t, r.upgrade("--install --set members=1"))

		r.run(t, r.kubectl("delete statefulset fencelock --cascade=foreground"))
		r.run(t, r.kubectl("delete pvc data-fencelock-0"))
		r.run(t, r.upgrade("--set-string restore.tokenFloor=1798603653832311"))
		r.setReady(t, "True", 1, 2)
		r.run(t, r.upgrade(""))
		r.wantRefusal(t, r.upgrade("--set members=1"), "members cannot change from 3 to 1")
	})
}

// With this feature gate, Kubernetes itself waits for a member that is away, although the chart sets no maxUnavailable.
func TestUpgradeWithMaxUnavailable(t *testing.T) {
	r := startController(t, "--feature-gates MaxUnavailableStatefulSet=true").newRelease(t, "gate", "")
	r.setReady(t, "True", 1, 2)
	r.run(t, r.upgrade("--set-string image.tag=2 --set upgradeWhileUnready=true"))

	// The controller reports a generation after it has acted on it.
	r.await(t, r.kubectl("get statefulset fencelock -o json | jq -e '.status.observedGeneration == .metadata.generation'"))
	if got := r.run(t, r.kubectl("get pod fencelock-2 -o jsonpath='{.spec.containers[0].image}'")); !strings.HasSuffix(got, ":1") {
		t.Errorf("got the image %s, want fencelock-2 to keep its own while fencelock-0 is away", got)
	}

	// A pod without a node vanishes at once. If the controller has not yet seen its own new status by then, it creates the old
	// version again. So the pod takes a while to stop, as a real one does.
	r.run(t, r.kubectl(`patch pod fencelock-2 -p '{"metadata": {"finalizers": ["test.example/hold"]}}'`))
	r.setReady(t, "True", 0)
	r.await(t, r.kubectl("get statefulset fencelock -o json | jq -e '.status.currentReplicas == 2'"))
	r.run(t, r.kubectl(`patch pod fencelock-2 -p '{"metadata": {"finalizers": null}}'`))
	r.awaitImage(t, 2, "2")
}
