//go:build release

package kubernetes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// restoreSurvivor loses two volumes and a node, and recovers a record that is in no backup. The operator makes mistakes on the way,
// none of which may cost the survivor its volume.
func (g *guide) restoreSurvivor(t *testing.T) {
	blocks := g.page.Blocks(t, "Save the last survivor", 2)
	stop, save := blocks[0], blocks[1]
	deleteVolumes := g.page.Blocks(t, "Restore a snapshot", 3)[0]

	g.run(t, g.page.Blocks(t, "Fetch a scheduled backup", 1)[0])
	token := number(t, g.runPod(t, "survivor-before", fmt.Sprintf(putRecord, "survived")))
	g.loseVolume(t, "fencelock-1")
	g.loseVolume(t, "fencelock-2")
	g.exportHistory(t)

	g.keepingVolumes(t, func() {
		replace := strings.Replace(g.page.Blocks(t, "Replace a lost volume", 1)[0], "fencelock-2", "fencelock-0", 1)
		if _, err := g.try(g.admin + replace); err == nil {
			t.Error("the survivor was replaced, want a refusal")
		}

		reconnect := g.cutOff(t, g.nodeOf(t, "fencelock-2"))
		for _, commands := range []string{stop, deleteVolumes} {
			g.wantRefusal(t, strings.ReplaceAll(commands, "--timeout 2m", "--timeout 5s"), "fencelock-2")
		}
		g.run(t, "kubectl -n fencelock delete pod fencelock-2 --force")
		g.run(t, stop)
		reconnect()

		// After a failed save, the older backup.db must not pass for the survivor's. An operator's shell goes on after an error.
		g.wantRefusal(t, "set +e\n"+strings.Replace(save, "fencelock-0", "fencelock-1", 1), "snapshot verify")
		g.wantRefusal(t, deleteVolumes, "snapshot restore")

		if out := g.run(t, save); !strings.Contains(out, "missing") {
			t.Errorf("got this output, want it to say which writes may be missing:\n%s", out)
		}
		g.run(t, "grep -q billing/record history.jsonl")
	})

	g.restoreWith(t, func(send string) {
		const cutUpload = `kubectl() {
			case "$*" in
			*"attach fencelock-1 "*) head -c 10000 | command kubectl "$@" ;;
			*Initialized*fencelock-1*1m) command kubectl "$@" --timeout 10s ;;
			*) command kubectl "$@" ;;
			esac
		}
		`
		g.wantRefusal(t, cutUpload+send, "timed out waiting for the condition on pods/fencelock-1")
		g.run(t, send)
	})
	g.wantRestored(t, "survivor", "survived", token)
}

// exportHistory logs in with root's certificate at a member that has no majority.
func (g *guide) exportHistory(t *testing.T) {
	t.Helper()
	g.run(t, "kubectl -n fencelock port-forward fencelock-0 2379 >forward.log 2>&1 &") // ends with the cluster
	g.await(t, "grep -q Forwarding forward.log")

	history := g.run(t, "fencelock history --event admin,broken --limit 1000000 -o json --tls-dir fencelock-certs")
	if !strings.Contains(history, "k8s/billing/api") {
		t.Errorf("got this history, want the team's permissions in it:\n%s", history)
	}
}

// restore restores to a single member. That needs fewer restarts, and gives the next step a cluster of one to grow.
func (g *guide) restore(t *testing.T) {
	g.run(t, g.page.Blocks(t, "Fetch a scheduled backup", 1)[0])
	token := number(t, g.runPod(t, "one-before", fmt.Sprintf(putRecord, "unsaved")))

	g.run(t, "echo 'members: 1' >>values.yaml")
	g.restoreWith(t, func(send string) { g.run(t, strings.Replace(send, " && send fencelock-1 && send fencelock-2", "", 1)) })
	g.wantRestored(t, "one", "saved", token)
}

func (g *guide) becomeThree(t *testing.T) {
	g.run(t, g.admin+g.page.Blocks(t, "Backups", 1)[0])
	token := number(t, g.runPod(t, "three-before", fmt.Sprintf(putRecord, "unsaved")))

	g.run(t, "sed -i 's/members: 1/members: 3/' values.yaml")
	g.restoreWith(t, func(send string) { g.run(t, send) })
	g.wantRestored(t, "three", "saved", token)

	if status := g.run(t, g.admin+"admin status"); strings.Count(status, "follower") != 2 {
		t.Errorf("got the status\n%s\nwant two followers", status)
	}
}

// restoreWith restores backup.db. It leaves it to upload to run the commands that send the snapshot to the pods.
func (g *guide) restoreWith(t *testing.T, upload func(send string)) {
	t.Helper()
	blocks := g.page.Blocks(t, "Restore a snapshot", 3)
	g.run(t, "trap 'declare -p floor >variables' EXIT\n"+blocks[0])
	upload(require.File(t, g.work, "variables") + blocks[1])

	g.wantAuthRequired(t)
	for pod := range strings.FieldsSeq(g.run(t, getMembers+" -o name")) {
		log := g.run(t, "kubectl -n fencelock logs "+pod)
		if !strings.Contains(log, "starting a cluster restored from a snapshot") || strings.Contains(log, "open to other users") {
			t.Errorf("got this log of %s, want a restore in it, and no warning about the directory:\n%s", pod, log)
		}
	}

	g.run(t, blocks[2])
}

// wantRestored checks that the record is back, that the holder's lock has ended, and that tokens are above the given one.
func (g *guide) wantRestored(t *testing.T, name, record string, before int) {
	t.Helper()
	g.wantRecord(t, name+"-read", record)
	g.run(t, "fencelock lock shop/held --try --tls-dir fencelock-certs --endpoints "+firstHost+":2379 -- true")
	if after := number(t, g.runPod(t, name+"-after", fmt.Sprintf(putRecord, "saved"))); after <= before {
		t.Errorf("got the token %d after the restore, want more than %d", after, before)
	}
}

// wantRecord checks what a new pod of the team reads.
func (g *guide) wantRecord(t *testing.T, pod, want string) {
	t.Helper()
	if got := g.runPod(t, pod, "fencelock kv get billing/record state --peek"); got != want {
		t.Errorf("got the record %q, want %q", got, want)
	}
}
