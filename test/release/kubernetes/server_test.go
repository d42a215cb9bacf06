//go:build release

package kubernetes

import (
	"crypto/x509"
	"encoding/json"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// foreign lists the CRDs that the chart uses, by the Go module that contains them.
var foreign = map[string][]string{
	"github.com/cert-manager/cert-manager@v1.21.3": {
		"deploy/crds/cert-manager.io_certificates.yaml",
		"deploy/crds/cert-manager.io_issuers.yaml",
	},
	"github.com/prometheus-operator/prometheus-operator@v0.93.0": {
		"example/prometheus-operator-crd/monitoring.coreos.com_podmonitors.yaml",
		"example/prometheus-operator-crd/monitoring.coreos.com_prometheusrules.yaml",
	},
}

// installKinds registers the foreign CRDs with the API server.
func (c *cluster) installKinds(t *testing.T) {
	t.Helper()
	for module, files := range foreign {
		download := exec.CommandContext(t.Context(), "go", "mod", "download", "-json", module)
		download.Dir = c.work // outside our module, whose go.sum has no use for them
		out, err := download.Output()
		if err != nil {
			t.Fatalf("download %s: %v\n%s", module, err, out)
		}

		var downloaded struct{ Dir string }
		require.NoError(t, json.Unmarshal(out, &downloaded))
		for _, file := range files {
			c.run(t, "kubectl create -f '"+filepath.Join(downloaded.Dir, file)+"'")
		}
	}

	c.run(t, "kubectl wait --for condition=Established crd --all")
}

// The API server accepts the chart's objects, in a namespace that enforces the strictest Pod Security Standard.
func TestObjects(t *testing.T) {
	c := startCluster(t, 0)
	c.installKinds(t)
	c.write(t, "values.yaml", require.File(t, guideValues))
	c.write(t, "company.yaml", require.File(t, top, "test/release/deploy/testdata/company.yaml"))
	const apply = "kubectl apply --server-side --validate=strict --warnings-as-errors -o name -f objects.yaml"

	for namespace, flags := range map[string]string{
		"usual":   "",
		"company": "-f company.yaml",
		"single":  "--set members=1",
		"restore": "--set-string restore.tokenFloor=1798603653832311",
	} {
		t.Run(namespace, func(t *testing.T) {
			c.run(t, "kubectl create namespace "+namespace)
			c.run(t, "kubectl label namespace "+namespace+" pod-security.kubernetes.io/enforce=restricted")
			c.run(t, "helm template fencelock deploy/helm/fencelock -f values.yaml --set monitoring.enabled=true -n "+
				namespace+" "+flags+" >objects.yaml")

			got := c.run(t, apply)
			for _, kind := range []string{"statefulset", "service/", "poddisruptionbudget", "networkpolicy", "cronjob",
				"persistentvolumeclaim", "issuer", "certificate", "podmonitor", "prometheusrule"} {
				if !strings.Contains(got, kind) {
					t.Errorf("got no %s among the objects:\n%s", kind, got)
				}
			}
		})
	}

	t.Run("teams can reach the members", func(t *testing.T) { c.wantReachable(t, "usual") })

	t.Run("a misspelled field is refused", func(t *testing.T) {
		c.run(t, "sed -i s/publishNotReadyAddresses/publishNotReadyAddress/ objects.yaml")
		c.wantRefusal(t, apply, "publishNotReadyAddress")
	})
}

// wantReachable checks what TestGuide cannot: the network policy admits a team to the clients' ports only, and the
// certificate that cert-manager is asked for has the names that clients dial.
func (c *cluster) wantReachable(t *testing.T, namespace string) {
	t.Helper()
	get := "kubectl -n " + namespace + " get -o json "
	ports := c.run(t, get+`networkpolicy fencelock | jq -c '[.spec.ingress[] |
		select(any(.from[]; . == {namespaceSelector: {matchLabels: {"kubernetes.io/metadata.name": "billing"}}})) | .ports[].port]'`)
	if want := "[2379,2382]"; ports != want {
		t.Errorf("the team reaches the ports %s, want %s", ports, want)
	}

	certificate := x509.Certificate{DNSNames: strings.Fields(c.run(t, get+"certificate fencelock-tls | jq -r '.spec.dnsNames[]'"))}
	for _, service := range []string{"fencelock-0.fencelock-peers", "fencelock-2.fencelock-peers", "fencelock"} {
		if err := certificate.VerifyHostname(service + "." + namespace + ".svc"); err != nil {
			t.Error(err)
		}
	}
}

// A service account's token logs in at a member that finds the API server's keys as it would in a pod.
func TestLogin(t *testing.T) {
	c := startCluster(t, 0)
	c.run(t, `
		kubectl create namespace billing
		kubectl -n billing create serviceaccount api
		kubectl -n billing create serviceaccount stranger
		kubectl create serviceaccount member
		mkdir -p /var/run/secrets/kubernetes.io/serviceaccount
		kubectl create token member >/var/run/secrets/kubernetes.io/serviceaccount/token
		cp "$HOME/certs/apiserver.crt" /var/run/secrets/kubernetes.io/serviceaccount/ca.crt

		fencelock cert create --peers 127.0.0.1:2380 --client root --jwt
		KUBERNETES_SERVICE_HOST=10.200.0.1 KUBERNETES_SERVICE_PORT=443 \
			fencelock server --tls-dir fencelock-certs --jwt-issuers kubernetes >member.log 2>&1 &`)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(require.File(t, c.work, "member.log"))
		}
	})

	c.await(t, "fencelock status --tls-dir fencelock-certs")
	c.run(t, `export FENCELOCK_TLS_DIR=fencelock-certs
		fencelock auth user add root --no-password
		fencelock auth enable
		fencelock auth grant k8s/billing/api --prefix billing/ --no-password`)

	lock := func(account, name string) string {
		return "kubectl -n billing create token " + account + " >token\n" +
			"fencelock lock --cacert fencelock-certs/ca.pem --jwt-file token --try " + name + " -- true"
	}
	c.run(t, lock("api --audience fencelock", "billing/report"))
	c.wantRefusal(t, lock("api --audience fencelock", "orders/report"), "orders/report")
	c.wantRefusal(t, lock("api", "billing/report"), "audience")
	c.wantRefusal(t, lock("stranger --audience fencelock", "billing/report"), "k8s/billing/stranger")
}
