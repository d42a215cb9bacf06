//go:build release

package deploy

import (
	"os/exec"
	"strings"
	"testing"
)

// waivedChecks lists the checks of kube-score that the chart fails on purpose.
var waivedChecks = []string{
	"container-ephemeral-storage-request-and-limit", // the containers can write only to their volumes
	"container-image-pull-policy",                   // a member must be able to restart while the registry is down
	"cronjob-has-deadline",                          // a late backup is better than none
	"pod-networkpolicy",                             // the jobs listen on no port, and egress rules are not portable
	"statefulset-has-host-podantiaffinity",          // a topology spread constraint keeps the members apart
}

func TestKubeScore(t *testing.T) {
	score := func(values string) (string, error) {
		// A CPU limit would throttle the leader. The jobs' memory limit is left to the operator.
		cmd := exec.CommandContext(t.Context(), "go", "run", "github.com/zegl/kube-score/cmd/kube-score@v1.20.0", "score", "-",
			"--exit-one-on-warning", "--ignore-container-cpu-limit", "--ignore-test="+strings.Join(waivedChecks, ","))
		cmd.Stdin = strings.NewReader(string(render(t, "--set=jobResources.limits.memory=1Gi", values)))
		out, err := cmd.CombinedOutput()
		return string(out), err
	}

	for _, values := range []string{"--set=members=3", "--set-string=restore.tokenFloor=1798603653832311"} {
		if out, err := score(values); err != nil {
			t.Errorf("with %s: %v\n%s", values, err, out)
		}
	}

	if out, err := score("--set=securityContext.privileged=true"); err == nil || !strings.Contains(out, "privileged") {
		t.Errorf("got %v, want an objection to a privileged container:\n%s", err, out)
	}
}
