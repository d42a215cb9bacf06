//go:build release

package dist

import (
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

type statefulSet struct {
	Spec struct {
		Template struct {
			Spec struct{ Containers []container }
		}
	}
}

type container struct {
	Image string
	Args  []string
	Env   []struct{ Name, Value string }
}

// The packaged chart renders exactly like its sources, which test/release/kubernetes installs on real nodes, and the shipped binary
// works with the arguments and the environment of its member.
func TestChart(t *testing.T) {
	p := newProject(t)
	helm, _ := filepath.Glob("/opt/fencelock-test/helm-*/bin/helm")
	if len(helm) == 0 {
		skip.Test(t, `no Helm here: see "test/setup.sh --all"`)
	}

	sources, err := filepath.Abs(filepath.Join(top, "deploy/helm/fencelock"))
	require.NoError(t, err)
	const packaged = `"$DIST/fencelock-$VERSION-chart.tgz"`
	render := helm[len(helm)-1] + " template fencelock -n fencelock --set image.repository=example,members=1,monitoring.enabled=true "
	if got, want := p.run(t, render+packaged), p.run(t, render+"'"+sources+"'"); got != want {
		t.Errorf("got the manifests\n%s\nwant\n%s", got, want)
	}

	_, manifest, _ := strings.Cut(p.run(t, render+packaged), "\nkind: StatefulSet\n")
	manifest, _, _ = strings.Cut(manifest, "\n---\n")
	var set statefulSet
	require.NoError(t, yaml.Unmarshal([]byte(manifest), &set))
	member := set.Spec.Template.Spec.Containers[0]
	if want := "example:" + p.version; member.Image != want {
		t.Errorf("got the image %s, want %s", member.Image, want)
	}

	// Outside a pod, the member needs other addresses and paths, and has no API server whose tokens it could accept.
	client, peer, metrics := freeAddress(t), freeAddress(t), freeAddress(t)
	local := strings.NewReplacer(
		"fencelock-0.fencelock-peers:2380", peer,
		"$(POD_NAME).fencelock-peers:2380", peer,
		"$(POD_NAME).fencelock-peers.fencelock.svc:2379", client,
		"0.0.0.0:2379", client,
		"0.0.0.0:2380", peer,
		"0.0.0.0:2381", metrics,
		"0.0.0.0:2382", freeAddress(t),
		"/tls", "fencelock-certs",
	)
	p.run(t, "fencelock cert create --client root --peers "+peer)
	for _, variable := range member.Env {
		if variable.Name != "FENCELOCK_SERVER_JWT_ISSUERS" {
			p.env = append(p.env, variable.Name+"="+local.Replace(variable.Value))
		}
	}

	p.serve(t, local.Replace(strings.Join(member.Args, " ")), metrics)
	p.wantToken(t, "fencelock lock hello --user root --endpoints "+client+" -- printenv FENCELOCK_TOKEN")
}
