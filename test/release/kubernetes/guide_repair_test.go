//go:build release

package kubernetes

import (
	"strings"
	"testing"
)

const smallQuota = "env: {FENCELOCK_SERVER_QUOTA: 16MiB}\n"

// raiseQuota fills the store with records, so that only a larger quota helps.
func (g *guide) raiseQuota(t *testing.T) {
	g.wantRefusal(t, `export FENCELOCK_TLS_DIR=fencelock-certs FENCELOCK_CLIENT_ENDPOINTS=`+firstHost+`:2379
		head -c 500000 /dev/urandom >value
		for i in {1..100}; do
			fencelock lock ballast/$i -- fencelock kv put ballast/$i key - <value || fencelock alarm clear
		done`, "the alarm stays")
	if status, err := g.try(g.admin + "admin status"); !strings.Contains(status, "NOSPACE") {
		t.Errorf("got %v and this status, want the alarm in it:\n%s", err, status)
	}

	g.run(t, "sed -i s/16MiB/4GiB/ values.yaml; echo 'resources: {limits: {memory: 5Gi}}' >>values.yaml")
	g.run(t, g.admin+g.page.Blocks(t, "Raise the quota", 1)[0])

	g.runPod(t, "larger-quota", "fencelock lock billing/hello --try -- true")
}

func (g *guide) replaceVolume(t *testing.T) {
	commands := g.admin + g.page.Blocks(t, "Replace a lost volume", 1)[0]
	g.keepingVolumes(t, func() { g.wantRefusal(t, commands, "is alive") })

	g.underLoad(t, "replace", func() {
		g.loseVolume(t, "fencelock-2")
		g.run(t, commands)
		g.awaitReplacement(t)
	})
}

// replaceNode has no spare node for the new member, so the dead one returns after the commands have finished.
func (g *guide) replaceNode(t *testing.T) {
	node := g.nodeOf(t, "fencelock-2")
	reconnect := g.cutOff(t, node)
	g.run(t, "kubectl -n fencelock wait --for condition=Ready=false pod/fencelock-2 --timeout 5m")

	g.run(t, g.admin+g.page.Blocks(t, "Replace a lost volume", 1)[0])

	reconnect()
	g.awaitReplacement(t)
}

func (g *guide) awaitReplacement(t *testing.T) {
	t.Helper()
	g.await(t, "kubectl -n fencelock wait --for condition=Ready pod/fencelock-2")
	// Kubernetes would now take down another member, so the new one must have a vote.
	if status := g.run(t, g.admin+"admin status"); strings.Contains(status, "learner") {
		t.Errorf("the new member is ready before it votes:\n%s", status)
	}
}

// restartAll repairs a setting with which no member starts. An ordinary upgrade has been tried first, and is stuck at fencelock-2.
func (g *guide) restartAll(t *testing.T) {
	g.run(t, "kubectl -n fencelock delete statefulset fencelock --cascade=foreground")
	g.run(t, helmUpgrade+" --no-hooks --set env.FENCELOCK_SERVER_QUOTA=plenty")
	g.await(t, "test $("+getMembers+" | grep -cE 'Error|CrashLoop') = 3")
	g.run(t, helmUpgrade+" --no-hooks")
	g.awaitExit(t, g.holder)

	g.keepingVolumes(t, func() { g.run(t, g.page.Blocks(t, "Restart all members at once", 1)[0]) })

	g.wantRecord(t, "restarted", "saved")
}

// loseVolume restarts a member with an empty volume.
func (g *guide) loseVolume(t *testing.T, member string) {
	t.Helper()
	g.run(t, `volume=$HOME/volumes/$(kubectl -n fencelock get pvc data-`+member+` -o jsonpath='{.spec.volumeName}')
		mv "$volume" "$volume.lost"
		mkdir "$volume"
		kubectl -n fencelock delete pod `+member)
	g.await(t, "kubectl -n fencelock logs "+member+" | grep -q .")
}

// cutOff takes a node off the network. Kubernetes cannot tell that from a node that has died.
func (g *guide) cutOff(t *testing.T, node string) (reconnect func()) {
	t.Helper()
	g.run(t, "ip link set "+node+" down")
	return func() {
		g.run(t, "ip link set "+node+" up")
		g.run(t, "kubectl wait --for condition=Ready --timeout 5m node/"+node)
	}
}

// keepingVolumes checks that change neither deletes a claim nor tells Kubernetes to.
func (g *guide) keepingVolumes(t *testing.T, change func()) {
	t.Helper()
	const state = "kubectl -n fencelock get pvc -o jsonpath='{.items[*].metadata.uid} {.items[*].metadata.deletionTimestamp}'"
	before := g.run(t, state)

	change()

	if after := g.run(t, state); after != before {
		t.Fatalf("got the claims %s, want them unchanged: %s", after, before)
	}
}
