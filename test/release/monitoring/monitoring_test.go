//go:build system

// Package monitoring tests the Prometheus and Grafana files in deploy/ against the metrics of a real member.
package monitoring

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/client/metrics"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const deploy = "../../../deploy"

func TestMain(m *testing.M) { clustertest.Main(m) }

// scrape returns the metrics of one member of a three-member cluster with TLS, followed by the metrics of a client.
func scrape(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	_, err := certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}})
	require.NoError(t, err)
	c := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) {
		cfg.ListenMetrics = "127.0.0.1:0"
		cfg.PeerTLS = cluster.TLS{CertFile: dir + "/127.0.0.1-peer.pem", KeyFile: dir + "/127.0.0.1-peer.key", CAFile: dir + "/peer-ca.pem"}
	}})

	run := keys.Run{Token: 1, Outcome: keys.Succeeded}
	_, err = c.Client(t).Put(t.Context(), "fencelock/kv/job/@/"+keys.RunKey, string(run.Encode()))
	require.NoError(t, err)

	defer http.DefaultClient.CloseIdleConnections()
	var text []byte
	require.Eventually(t, time.Minute, 100*time.Millisecond, "the member has counted its locks and jobs", func() bool {
		resp, err := http.Get("http://" + c.Members[0].MetricsAddr() + "/metrics")
		require.NoError(t, err)
		defer resp.Body.Close()
		text, err = io.ReadAll(resp.Body)
		require.NoError(t, err)
		return bytes.Contains(text, []byte("\nfencelock_jobs 1"))
	})

	own := prometheus.NewRegistry()
	own.MustRegister(metrics.New())
	client := httptest.NewRecorder()
	promhttp.HandlerFor(own, promhttp.HandlerOpts{}).ServeHTTP(client, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	return string(text) + client.Body.String()
}

// metricNames returns the names of the metrics that scrape finds.
func metricNames(t *testing.T) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	for line := range strings.Lines(scrape(t)) {
		names[regexp.MustCompile("^[a-z_]*").FindString(line)] = true
	}
	return names
}

func newDir(t *testing.T, files map[string]string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for name, text := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

// Alerts and panels query only metrics that exist.
func TestMetricsExist(t *testing.T) {
	names := metricNames(t)
	for _, file := range []string{"prometheus/alerts.yaml", "grafana/fencelock.json"} {
		asked := regexp.MustCompile(`\b(fencelock|etcd|go|process|grpc)_[a-z_]+`).FindAllString(require.File(t, deploy, file), -1)
		if len(asked) < 10 {
			t.Errorf("%s asks for %q, want more", file, asked)
		}
		for _, name := range asked {
			if !names[name] {
				t.Errorf("%s: /metrics has no %s", file, name)
			}
		}
	}
}

func promtool(t *testing.T, dir string, args ...string) ([]byte, error) {
	t.Helper()
	path, err := exec.LookPath("promtool")
	if err != nil {
		skip.Test(t, "no promtool; on Debian: apt-get install prometheus")
	}
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Dir = dir
	return cmd.CombinedOutput()
}

// Each alert fires when it should, and not before.
func TestAlerts(t *testing.T) {
	dir := filepath.Join(deploy, "prometheus")
	for _, kind := range []string{"check rules alerts.yaml", "test rules alerts_test.yaml"} {
		if out, err := promtool(t, dir, strings.Fields(kind)...); err != nil {
			t.Errorf("promtool %s: %v\n%s", kind, err, out)
		}
	}

	tests := require.File(t, deploy, "prometheus/alerts_test.yaml")
	alerts := regexp.MustCompile("(?m)- alert: (.*)$").FindAllStringSubmatch(require.File(t, deploy, "prometheus/alerts.yaml"), -1)
	if len(alerts) == 0 {
		t.Error("got no alerts, want some: does this test still read alerts.yaml right?")
	}
	for _, found := range alerts {
		if strings.Count(tests, "alertname: "+found[1]) < 2 {
			t.Errorf("alert %s: has no test that it fires, and that it does not", found[1])
		}
	}
}

// Promtool's tests can fail: rules that never fire do not pass.
func TestAlertsCanFail(t *testing.T) {
	rules := regexp.MustCompile("expr: .*").ReplaceAllString(require.File(t, deploy, "prometheus/alerts.yaml"), "expr: vector(0) > 1")
	dir := newDir(t, map[string]string{"alerts.yaml": rules, "alerts_test.yaml": require.File(t, deploy, "prometheus/alerts_test.yaml")})
	if out, err := promtool(t, dir, "test", "rules", "alerts_test.yaml"); err == nil {
		t.Errorf("rules that never fire pass:\n%s", out)
	}
}

type pod struct {
	Metadata struct{ Labels map[string]string }
	Spec     struct {
		Containers []struct {
			Ports []struct {
				Name          string
				ContainerPort int
			}
		}
	}
}

// targets lists a pod's targets, one per port, as Prometheus discovery reports them.
func (p pod) targets(name, namespace string) (list []map[string]any) {
	for _, port := range p.Spec.Containers[0].Ports {
		labels := map[string]string{
			"__meta_kubernetes_namespace":               namespace,
			"__meta_kubernetes_pod_name":                name,
			"__meta_kubernetes_pod_container_port_name": port.Name,
		}
		for key, value := range p.Metadata.Labels {
			labels["__meta_kubernetes_pod_label_"+regexp.MustCompile("[^a-zA-Z0-9]").ReplaceAllString(key, "_")] = value
		}
		list = append(list, map[string]any{"targets": []string{fmt.Sprintf("10.0.0.1:%d", port.ContainerPort)}, "labels": labels})
	}
	return list
}

// scrapeTargets returns the address, job, instance and cluster of each target that a configuration scrapes.
func scrapeTargets(t *testing.T, dir, config string) (found []string) {
	t.Helper()
	out, err := promtool(t, dir, "check", "service-discovery", "--timeout=1s", config, "fencelock")
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	var targets []struct{ Labels map[string]string }
	if err := json.NewDecoder(bytes.NewReader(out[max(0, bytes.Index(out, []byte("[\n"))):])).Decode(&targets); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	for _, target := range targets {
		if l := target.Labels; len(l) > 0 {
			found = append(found, strings.Join([]string{l["__address__"], l["job"], l["instance"], l["cluster"]}, " "))
		}
	}
	return found
}

// statefulSet returns the members' StatefulSet, as the chart renders it.
func statefulSet(t *testing.T) string {
	t.Helper()
	helm, _ := filepath.Glob("/opt/fencelock-test/helm-*/bin/helm")
	if len(helm) == 0 {
		skip.Test(t, `no Helm here: see "test/setup.sh --all"`)
	}

	chart := filepath.Join(deploy, "helm/fencelock")
	out, err := exec.Command(helm[0], "template", "fencelock", chart, "--values=../deploy/testdata/values.yaml").Output()
	require.NoError(t, err)

	for object := range strings.SplitSeq(string(out), "\n---\n") {
		if strings.Contains(object, "\nkind: StatefulSet\n") {
			return object
		}
	}
	t.Fatal("the chart has no StatefulSet")
	return ""
}

// The configurations give members the job that the alerts expect.
func TestScrapedAsTheJobOfTheAlerts(t *testing.T) {
	hosts := fmt.Sprint(scrapeTargets(t, filepath.Join(deploy, "prometheus"), "prometheus.yaml"))
	if want := "a.example:2381 fencelock "; !strings.Contains(hosts, want) {
		t.Errorf("hosts: scrapes %s, want %q and more", hosts, want)
	}

	// Debian's Prometheus cannot query Kubernetes: it gets the chart's pods from a file.
	var set struct{ Spec struct{ Template pod } }
	require.NoError(t, yaml.Unmarshal([]byte(statefulSet(t)), &set))
	pods, err := json.Marshal(set.Spec.Template.targets("fencelock-0", "locks"))
	require.NoError(t, err)

	config := strings.Replace(require.File(t, deploy, "prometheus/kubernetes.yaml"),
		"kubernetes_sd_configs: [{role: pod}]", "file_sd_configs: [{files: [pods.json]}]", 1)
	dir := newDir(t, map[string]string{
		"pods.json":       string(pods),
		"kubernetes.yaml": config,
		"alerts.yaml":     require.File(t, deploy, "prometheus/alerts.yaml"),
	})
	if got, want := fmt.Sprint(scrapeTargets(t, dir, "kubernetes.yaml")), "[10.0.0.1:2381 fencelock fencelock-0 locks]"; got != want {
		t.Errorf("pods: scrapes %s, want %s", got, want)
	}
}
