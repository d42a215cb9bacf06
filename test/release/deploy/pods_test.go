//go:build system

package deploy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/internal/test/require"
)

// TestPods runs the pods of the chart without Kubernetes. TestGuide in test/release/kubernetes covers the procedures for operators.
func TestPods(t *testing.T) {
	needDocker(t)
	p := startPods(t, newHost(t))
	p.wantAuthRequired(t)
	p.runHook(t)

	status := p.asAdmin(t, "admin status")
	for i := range p.ids {
		if !strings.Contains(status, p.set.clientHost(i)) || strings.Contains(status, "unreachable") {
			t.Errorf("status does not reach %s:\n%s", p.set.clientHost(i), status)
		}
	}

	require.NoError(t, p.runPod(t, "billing", teamPod(t)))
	if err := p.runPod(t, "shop", teamPod(t)); err == nil {
		t.Error("a pod of another namespace took the team's lock")
	}

	p.backUp(t)

	p.manifests = render(t, "--set=teams.billing.prefixes={invoices/}")
	p.runHook(t)
	if err := p.runPod(t, "billing", teamPod(t)); err == nil || !strings.Contains(err.Error(), "permission denied") {
		t.Errorf("after the prefix was removed from the values: got %v, want a refusal", err)
	}
}

// teamPod returns the pod that the guide shows.
func teamPod(t *testing.T) (hello pod) {
	t.Helper()
	require.NoError(t, yaml.Unmarshal([]byte(require.File(t, "testdata/pod.yaml")), &hello))
	return hello
}

// wantAuthRequired checks that neither an anonymous caller nor a command in a member's pod is root.
func (p *pods) wantAuthRequired(t *testing.T) {
	t.Helper()
	if out, err := run(t.Context(), testTimeout, nil, "docker", "exec", p.ids[0], "/fencelock", "auth", "list"); err == nil {
		t.Errorf("a command in a member's pod is let in:\n%s", out)
	}

	const name = "fencelock.fencelock.svc:2382"
	address := inspect(t, p.ids[0], "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")
	curl := []string{"curl", "-sS", "--noproxy", "*", "--output", os.DevNull, "--write-out", "%{http_code}",
		"--resolve", name + ":" + address, "--cacert", filepath.Join(p.certs, "ca.pem"), "https://" + name + "/v1/locks"}
	if got := mustRun(t, curl...); got != "401" {
		t.Errorf("got the status %s for an anonymous caller, want 401", got)
	}

	root := filepath.Join(p.certs, "root")
	if got := mustRun(t, append(curl, "--cert", root+".pem", "--key", root+".key")...); got != "200" {
		t.Errorf("got the status %s for root's certificate, want 200", got)
	}
}

// backUp runs the pod of the CronJob twice, and saves a snapshot by hand. The second run may find that this hour is already recorded.
func (p *pods) backUp(t *testing.T) {
	t.Helper()
	type cronJob struct {
		Spec struct {
			JobTemplate struct{ Spec struct{ Template pod } }
		}
	}
	job := decode[cronJob](t, p.manifests, "CronJob", "fencelock-backup").Spec.JobTemplate
	for range 2 {
		require.NoError(t, p.runPod(t, "fencelock", job.Spec.Template))
	}

	saved, err := os.ReadDir(p.backup)
	if err != nil || len(saved) == 0 {
		t.Fatalf("got %v, %v; want a snapshot", saved, err)
	}
	mustRun(t, "docker", "run", "--rm", "--volume="+p.backup+":/backup", p.outside.image, "snapshot", "verify", "/backup/"+saved[0].Name())
	if out := p.asAdmin(t, "admin jobs"); !strings.Contains(out, "fencelock/backup") || !strings.Contains(out, "succeeded") {
		t.Errorf("got the jobs\n%s\nwant a success of fencelock/backup, which the alerts look for", out)
	}

	p.asAdmin(t, "cd "+t.TempDir()+"\n"+guide(t).Blocks(t, "Backups", 1)[0])
}
