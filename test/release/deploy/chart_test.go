//go:build system

package deploy

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

const (
	chart = "deploy/helm/fencelock"

	// guideValues are the values that docs/operations/kubernetes.md shows.
	guideValues = "--values=testdata/values.yaml"
)

// helm returns the program that test/setup.sh installs.
func helm(t *testing.T) string {
	t.Helper()
	found, _ := filepath.Glob("/opt/fencelock-test/helm-*/bin/helm")
	if len(found) == 0 {
		skip.Test(t, `no Helm here: see "test/setup.sh --all"`)
	}
	return found[len(found)-1]
}

// manifests is the output of "helm template".
type manifests string

func tryRender(t *testing.T, release string, args ...string) (manifests, error) {
	t.Helper()
	command := []string{helm(t), "template", release, filepath.Join(top, chart), "--namespace=fencelock", guideValues}
	out, err := run(t.Context(), testTimeout, nil, append(command, args...)...)
	return manifests(out), err
}

// render returns what the guide installs, with more arguments for Helm.
func render(t *testing.T, args ...string) manifests {
	t.Helper()
	m, err := tryRender(t, "fencelock", args...)
	require.NoError(t, err)
	return m
}

type object struct {
	Kind     string
	Metadata struct{ Name, Namespace string }
	text     string
}

func (m manifests) objects(t *testing.T) (objects []object) {
	t.Helper()
	for text := range strings.SplitSeq(string(m), "\n---\n") {
		o := object{text: text}
		require.NoError(t, yaml.Unmarshal([]byte(text), &o))
		objects = append(objects, o)
	}
	return objects
}

func (m manifests) has(kind string) bool { return strings.Contains(string(m), "\nkind: "+kind+"\n") }

// decode returns the object with the given kind and name.
func decode[T any](t *testing.T, m manifests, kind, name string) (decoded T) {
	t.Helper()
	for _, o := range m.objects(t) {
		if o.Kind == kind && o.Metadata.Name == name {
			require.NoError(t, yaml.Unmarshal([]byte(o.text), &decoded))
			return decoded
		}
	}
	t.Fatalf("the chart has no %s %s", kind, name)
	return decoded
}

func TestChartLints(t *testing.T) {
	for _, values := range []string{"monitoring.enabled=true", "members=1,backup.enabled=false,tls.certManager=false"} {
		mustRun(t, helm(t), "lint", "--strict", filepath.Join(top, chart), guideValues, "--set="+values)
	}
}

func TestChartRefusesWrongValues(t *testing.T) {
	for wrong, want := range map[string]string{
		"team.billing.prefixes={a/}":          "'team'",
		"teams.billing.prefix=a/":             "'prefix'",
		"teams.billing.prefixes={billing}":    "/teams/billing/prefixes",
		"teams.billing.serviceAccounts={a/b}": "/teams/billing/serviceAccounts",
		"teams.orders.prefixes={orders/}":     "serviceAccounts",
		"admins={Alice}":                      "/admins",
		"audience=a b":                        "/audience",
		"members=2":                           "/members",
		"image.repository=":                   "/image/repository",
		"tls.secrets.root=a":                  "'root'",
		"backup.enable=false":                 "'enable'",
		"resources.limit.memory=1Gi":          "'limit'",
		"restore.tokenFloor=soon":             "/restore/tokenFloor",
	} {
		_, err := tryRender(t, "fencelock", "--set="+wrong)
		if _, reason, _ := strings.Cut(fmt.Sprint(err), "schema(s)"); !strings.Contains(reason, want) {
			t.Errorf("%s: got %v, want the schema to refuse %s", wrong, err, want)
		}
	}
}

// The output must be deterministic, because Argo CD renders the chart repeatedly, and without a cluster.
func TestChartGeneratesNothing(t *testing.T) {
	first := render(t, "--set=monitoring.enabled=true")
	if again := render(t, "--set=monitoring.enabled=true", "--is-upgrade"); again != first {
		t.Error("the chart rendered differently the second time")
	}
	if first.has("Secret") || strings.Contains(string(first), "PRIVATE KEY") {
		t.Error("the chart contains a Secret or a key")
	}

	unstable := regexp.MustCompile(`{{[^}]*\b(lookup|now|uuidv4|rand[A-Z]\w*|gen[A-Z]\w*)\b`)
	templates := os.DirFS(filepath.Join(top, chart, "templates"))
	files, err := fs.Glob(templates, "*")
	require.NoError(t, err)
	for _, file := range files {
		if file == "_checks.tpl" { // it looks at the cluster, but only to refuse
			continue
		}
		if found := unstable.FindString(require.File(t, top, chart, "templates", file)); found != "" {
			t.Errorf("%s has %q, whose result can change", file, found)
		}
	}
}

func TestChartMountsRootsKeyNowhere(t *testing.T) {
	secretKey := regexp.MustCompile(`root-tls|root\.key|name: "?fencelock-(peer-)?ca\b.*\n.*items`)
	for _, o := range render(t).objects(t) {
		if o.Kind != "Certificate" && secretKey.MatchString(o.text) {
			t.Errorf("the %s %s refers to the key of root or of a CA", o.Kind, o.Metadata.Name)
		}
	}
}

// Members read the signing key only when they start, and clients have copies of the CA's certificate.
func TestChartKeepsLongLivedKeys(t *testing.T) {
	type certificate struct {
		Spec struct {
			PrivateKey struct{ RotationPolicy string }
		}
	}
	m := render(t)
	for _, name := range []string{"fencelock-signing-key", "fencelock-ca", "fencelock-peer-ca"} {
		if got := decode[certificate](t, m, "Certificate", name).Spec.PrivateKey.RotationPolicy; got != "Never" {
			t.Errorf("%s: got the rotation policy %q, want Never", name, got)
		}
	}

	if own := render(t, "--set=tls.certManager=false"); own.has("Certificate") || own.has("Issuer") {
		t.Error("with existing Secrets, the chart still needs cert-manager")
	}
}

func TestChartAdmitsTeams(t *testing.T) {
	m := render(t, "--set=teams.shop.namespace=orders,teams.shop.serviceAccounts={web}")
	for _, want := range []string{`metadata.name: "billing"`, `metadata.name: "orders"`, "name: k8s/billing/api", "name: k8s/orders/web"} {
		if !strings.Contains(string(m), want) {
			t.Errorf("the manifests lack %s", want)
		}
	}
}

func TestChartInstallsAlertsWhereItCan(t *testing.T) {
	const operator = "--api-versions=monitoring.coreos.com/v1"
	for args, want := range map[string]bool{
		"": false, operator: true, "--set=monitoring.enabled=true": true, operator + " --set=monitoring.enabled=false": false,
	} {
		if m := render(t, strings.Fields(args)...); m.has("PrometheusRule") != want || m.has("PodMonitor") != want {
			t.Errorf("with %q: want a PrometheusRule and a PodMonitor: %v", args, want)
		}
	}

	var want any
	require.NoError(t, yaml.Unmarshal([]byte(require.File(t, top, "deploy/prometheus/alerts.yaml")), &want))
	if got := decode[struct{ Spec any }](t, render(t, operator), "PrometheusRule", "fencelock").Spec; !reflect.DeepEqual(got, want) {
		t.Errorf("the chart has other rules than deploy/prometheus/alerts.yaml: copy that file to %s", chart)
	}
}

// Releases can share a namespace, whatever their names are.
func TestChartNames(t *testing.T) {
	const namespace = "123"
	valid := regexp.MustCompile(`^[a-z][-a-z0-9]{0,61}[a-z0-9]$`)
	long := strings.Repeat("a", 52)

	var seen []string
	for _, release := range []string{"fencelock", "1.2", "true", long + "1", long + "2"} {
		m, err := tryRender(t, release, "--namespace="+namespace, "--set=monitoring.enabled=true")
		require.NoError(t, err)

		for _, o := range m.objects(t) {
			name, id := o.Metadata.Name, o.Kind+" "+o.Metadata.Name
			tooLong := (o.Kind == "CronJob" || o.Kind == "StatefulSet") && len(name) > 52
			if !valid.MatchString(name) || tooLong || slices.Contains(seen, id) || o.Metadata.Namespace != namespace {
				t.Errorf("release %s: got the %s in %q, want a valid and unique name in %q", release, id, o.Metadata.Namespace, namespace)
			}
			seen = append(seen, id)
		}
	}
}

// Flux leaves symbolic links out, and they dangle in a copy of the chart.
func TestChartHasNoLinks(t *testing.T) {
	require.NoError(t, filepath.WalkDir(filepath.Join(top, chart), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type() == fs.ModeSymlink {
			t.Errorf("%s is a symbolic link", path)
		}
		return err
	}))
}

func TestChartAppliesCommonValues(t *testing.T) {
	withPods := []string{"StatefulSet", "Job", "CronJob"}
	m := render(t, "--values=testdata/company.yaml", "--set=monitoring.enabled=true")
	for _, o := range m.objects(t) {
		wanted := []string{`cost-center: "42"`}
		if slices.Contains(withPods, o.Kind) {
			wanted = append(wanted, "tier: platform", `"key":"dedicated"`, `"privileged":false`, `"runAsNonRoot":true`, `"limits":`)
			wanted = append(wanted, `imagePullSecrets: [{"name":"registry"}]`, "/fencelock:1@sha256:0123")
		}
		if o.Kind == "StatefulSet" {
			wanted = append(wanted, "nodeAffinity", "kubernetes audience=locks.example")
		}
		if o.Kind == "PodMonitor" {
			wanted = append(wanted, "release: prometheus")
		}

		for _, want := range wanted {
			if !strings.Contains(o.text, want) {
				t.Errorf("the %s %s lacks %s", o.Kind, o.Metadata.Name, want)
			}
		}
	}

	if found := regexp.MustCompile(`65532|overridden|[Ee]gress|audience: "?fencelock`).FindString(string(m)); found != "" {
		t.Errorf("the manifests still have %s", found)
	}
}

func TestChartUnderUmbrella(t *testing.T) {
	umbrella := t.TempDir()
	require.NoError(t, os.CopyFS(umbrella, os.DirFS("testdata/umbrella")))
	require.NoError(t, os.CopyFS(filepath.Join(umbrella, "charts/fencelock"), os.DirFS(filepath.Join(top, chart))))

	for _, enabled := range []bool{true, false} {
		out := mustRun(t, helm(t), "template", "platform", umbrella, fmt.Sprint("--set=fencelock.enabled=", enabled))
		if got := manifests(out).has("StatefulSet"); got != enabled {
			t.Errorf("got a StatefulSet: %v, want %v", got, enabled)
		}
		if strings.Contains(out, "65532") {
			t.Error("the umbrella's values did not remove the user's ID")
		}
	}
}
