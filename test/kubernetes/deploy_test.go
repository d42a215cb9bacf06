package kubernetes

import (
	"crypto/x509"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	labelset "k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"

	"github.com/fencelock/fencelock/internal/test/require"
)

// foreign lists the definitions of the kinds that the components use, by module.
var foreign = map[string][]string{
	"github.com/cert-manager/cert-manager@v1.21.3": {"deploy/crds/cert-manager.io_certificates.yaml", "deploy/crds/cert-manager.io_issuers.yaml"},
	"github.com/prometheus-operator/prometheus-operator@v0.93.0": {
		"example/prometheus-operator-crd/monitoring.coreos.com_podmonitors.yaml"},
}

// contents lists the objects of each file in deploy/kubernetes.
var contents = map[string][]string{
	"fencelock.yaml": {"StatefulSet fencelock", "Service fencelock-peers", "Service fencelock",
		"PodDisruptionBudget fencelock", "NetworkPolicy fencelock"},
	"cert-manager/certificates.yaml": {"Issuer fencelock-selfsigned", "Certificate fencelock-ca", "Issuer fencelock",
		"Certificate fencelock-tls", "Certificate fencelock-root-tls",
		"Certificate fencelock-peer-ca", "Issuer fencelock-peer", "Certificate fencelock-peer-tls"},
	"monitoring/podmonitor.yaml": {"PodMonitor fencelock"},
	"backup/backup.yaml":         {"CronJob fencelock-backup", "PersistentVolumeClaim fencelock-backup"},
}

// install registers a module's kinds with the API server.
func (s *server) installKinds(t *testing.T, module string, files []string) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "go", "mod", "download", "-json", module).Output()
	if err != nil {
		t.Fatalf("download %s: %v\n%s", module, err, out)
	}
	var downloaded struct{ Dir string }
	require.NoError(t, json.Unmarshal(out, &downloaded))
	for _, file := range files {
		s.apply(t, "", require.File(t, downloaded.Dir, file))
	}
}

// render returns kubectl kustomize's output for a kustomization.yaml next to a checkout.
func render(t *testing.T, kustomization string) string {
	t.Helper()
	dir := t.TempDir()
	checkout, err := filepath.Abs(top)
	require.NoError(t, err)
	require.NoError(t, os.Symlink(checkout, filepath.Join(dir, "fencelock")))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "kustomization.yaml"), []byte(kustomization), 0o600))
	objects, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(filesys.MakeFsOnDisk(), dir)
	require.NoError(t, err)
	text, err := objects.AsYaml()
	require.NoError(t, err)
	return string(text)
}

// The API server accepts the manifests, with the usual components, with one member, and during a restore.
func TestManifests(t *testing.T) {
	s := startServer(t)
	for module, files := range foreign {
		s.installKinds(t, module, files)
	}
	all := require.File(t, top, "test/kubernetes/testdata/site.yaml")
	for namespace, kustomization := range map[string]string{
		"fencelock": all,
		"single":    strings.Replace(all, "components:", "components:\n  - fencelock/deploy/kubernetes/single", 1),
		"restore":   strings.Replace(all, "components:", "components:\n  - fencelock/deploy/kubernetes/restore", 1),
	} {
		_, err := s.admin().CoreV1().Namespaces().Create(t.Context(), &core.Namespace{ObjectMeta: meta.ObjectMeta{Name: namespace}}, meta.CreateOptions{})
		require.NoError(t, err)
		kustomization = strings.Replace(kustomization, "namespace: fencelock", "namespace: "+namespace, 1)
		got, want := s.apply(t, namespace, render(t, kustomization)), []string{}
		for _, objects := range contents {
			want = append(want, objects...)
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", namespace, got, want)
		}
	}
	set, err := s.admin().AppsV1().StatefulSets("single").Get(t.Context(), "fencelock", meta.GetOptions{})
	require.NoError(t, err)
	want := []string{"server", "--peers=fencelock-0.fencelock-peers:2380"}
	if got := set.Spec.Template.Spec.Containers[0]; *set.Spec.Replicas != 1 || !slices.Equal(got.Args, want) || got.Image != "registry.example/fencelock:1" {
		t.Errorf("one member: got %d of %s with %q, want one with %q", *set.Spec.Replicas, got.Image, got.Args, want)
	}
	s.wantReachable(t, map[string]string{"fencelock/client": "true"})
}

// Clients in a labelled namespace are admitted, and the certificate has the names they
// dial.
func (s *server) wantReachable(t *testing.T, from map[string]string) {
	t.Helper()
	policy, err := s.admin().NetworkingV1().NetworkPolicies("fencelock").Get(t.Context(), "fencelock", meta.GetOptions{})
	require.NoError(t, err)
	var ports []string
	for _, rule := range policy.Spec.Ingress {
		for _, peer := range rule.From {
			namespaces, err := meta.LabelSelectorAsSelector(peer.NamespaceSelector)
			require.NoError(t, err)
			if peer.PodSelector == nil && namespaces.Matches(labelset.Set(from)) {
				for _, port := range rule.Ports {
					ports = append(ports, port.Port.String())
				}
			}
		}
	}
	if !slices.Equal(ports, []string{"client", "https"}) {
		t.Errorf("a namespace with the labels %v reaches the ports %q, want client and https", from, ports)
	}
	kind := schema.GroupVersionResource{Group: "cert-manager.io", Version: "v1", Resource: "certificates"}
	made, err := dynamic.NewForConfigOrDie(s.config(admin)).Resource(kind).Namespace("fencelock").Get(t.Context(), "fencelock-tls", meta.GetOptions{})
	require.NoError(t, err)
	names, _, err := unstructured.NestedStringSlice(made.Object, "spec", "dnsNames")
	require.NoError(t, err)
	for _, name := range []string{"fencelock-0.fencelock-peers.fencelock", "fencelock-2.fencelock-peers.fencelock", "fencelock.fencelock"} {
		if err := (&x509.Certificate{DNSNames: names}).VerifyHostname(name); err != nil {
			t.Error(err)
		}
	}
}

// An unknown field is rejected, so the test above catches misspellings.
func TestMisspelt(t *testing.T) {
	s := startServer(t)
	object := `{apiVersion: v1, kind: Service, metadata: {name: misspelt}, spec: {clusterIP: None, publishNotReadyAddress: true}}`
	if err := s.applyOne(t, "default", []byte(object)); err == nil || !strings.Contains(err.Error(), "publishNotReadyAddress") {
		t.Errorf("got %v, want the unknown field", err)
	}
}
