package deploy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/internal/test/require"
)

// TestPods runs the StatefulSet's containers as a kubelet would: with its exact
// arguments and environment, the headless service's names, and the shared certificates.
func TestPods(t *testing.T) {
	engine(t)
	name, _ := image(t)
	p := startPods(t, name)
	var endpoints []string
	for i := range p.ids {
		awaitReady(t, p.ids[i])
		endpoints = append(endpoints, p.set.host(i)+":2379")
	}
	all := "--endpoints=" + strings.Join(endpoints, ",")
	out := mustRun(t, "docker", "exec", p.ids[0], "/fencelock", "status", all)
	for _, endpoint := range endpoints {
		if !strings.Contains(out, endpoint) {
			t.Errorf("status does not know %s:\n%s", endpoint, out)
		}
	}
	if out, err := run(t.Context(), limit, nil, "docker", "exec", "--env=FENCELOCK_TLS_DIR=", "--env=FENCELOCK_CLIENT_CACERT=/tls/ca.pem",
		p.ids[0], "/fencelock", "status", all, "--request-timeout=2s"); err == nil {
		t.Errorf("a client without a certificate is let in:\n%s", out)
	}
	p.callAPI(t)
	p.backUp(t)
	p.replace(t, 2)
}

// callAPI calls the HTTP API by the name of the Service, as a client in another pod does.
func (p *pods) callAPI(t *testing.T) {
	t.Helper()
	address := inspect(t, p.ids[0], "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")
	root := p.secrets["fencelock-root-tls"]
	curl := []string{"curl", "-fsS", "--noproxy", "*", "--resolve", "fencelock:2382:" + address, "--cacert", root["ca.crt"],
		"https://fencelock:2382/v1/cluster"}
	mustRun(t, append(curl, "--cert", root["tls.crt"], "--key", root["tls.key"])...)
	if out, err := run(t.Context(), limit, nil, curl...); err == nil {
		t.Errorf("a caller without a certificate is let in:\n%s", out)
	}
}

// backUp runs the pod of the CronJob twice. The second run may find that this hour already has its snapshot.
func (p *pods) backUp(t *testing.T) {
	t.Helper()
	first, _, _ := strings.Cut(require.File(t, top, "deploy/kubernetes/backup/backup.yaml"), "\n---\n")
	var job struct {
		Spec struct {
			JobTemplate struct {
				Spec struct {
					Template struct {
						Spec struct {
							Containers []container
							Volumes    []volume
						}
					}
				}
			}
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(first), &job))
	backup, c := t.TempDir(), job.Spec.JobTemplate.Spec.Template.Spec.Containers[0]
	require.NoError(t, os.Chmod(backup, 0o777)) // only Kubernetes has fsGroup
	args := []string{"docker", "run", "--rm", "--network=" + p.network, "--read-only", "--cap-drop=ALL",
		p.mount(t, job.Spec.JobTemplate.Spec.Template.Spec.Volumes), "--volume=" + backup + ":/backup"}
	for _, entry := range c.environment("") {
		args = append(args, "--env="+entry)
	}
	args = append(args, p.image)
	for range 2 {
		mustRun(t, slices.Concat(args, c.Args)...)
	}
	saved, err := os.ReadDir(backup)
	if err != nil || len(saved) == 0 {
		t.Fatalf("got %v, %v; want a snapshot", saved, err)
	}
	mustRun(t, slices.Concat(args, []string{"snapshot", "verify", "/backup/" + saved[0].Name()})...)
	if out := mustRun(t, append(args, "jobs")...); !strings.Contains(out, "fencelock/backup") || !strings.Contains(out, "succeeded") {
		t.Errorf("got the jobs\n%s\nwant a success of fencelock/backup, which the alerts look for", out)
	}
}

// replace deletes a pod's volume and brings the pod back as the operations guide says,
// with its usual arguments.
func (p *pods) replace(t *testing.T, i int) {
	t.Helper()
	p.end(t, i)
	mustRun(t, "docker", "volume", "rm", p.volume(i))
	mustRun(t, "docker", "exec", p.ids[0], "/fencelock", "member", "replace", p.set.host(i)+":2380", "--yes")
	p.start(t, i)
	awaitReady(t, p.ids[i])
}

func awaitReady(t *testing.T, id string) {
	t.Helper()
	require.Eventually(t, limit, poll, "a pod is ready", func() bool {
		out, err := run(t.Context(), limit, nil, "docker", "exec", id, "/fencelock", "health")
		return err == nil && out == "ready"
	})
}

type pods struct {
	set            statefulSet
	image, network string
	secrets        map[string]map[string]string // paths, by Secret and key
	ids            []string
}

func (s statefulSet) host(i int) string {
	return fmt.Sprintf("%s-%d.%s", s.Metadata.Name, i, s.Spec.ServiceName)
}

func startPods(t *testing.T, image string) *pods {
	t.Helper()
	set := readStatefulSet(t)
	p := &pods{set: set, image: image, network: fmt.Sprintf("fencelock-pods-%d", os.Getpid()), ids: make([]string, set.Spec.Replicas)}
	p.secrets = secretFiles(t, image, set)
	mustRun(t, "docker", "network", "create", p.network)
	t.Cleanup(func() { cleanUp(t, "docker", "network", "rm", p.network) })
	for i := range p.ids {
		t.Cleanup(func() { cleanUp(t, "docker", "volume", "rm", "--force", p.volume(i)) })
		p.start(t, i)
	}
	return p
}

func (p *pods) volume(i int) string { return fmt.Sprintf("%s-%d", p.network, i) }

// mount lays out the Secrets as a pod's volumes say, and returns the argument that mounts them.
func (p *pods) mount(t *testing.T, volumes []volume) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, os.Chmod(dir, 0o755)) // only Kubernetes has fsGroup
	for _, v := range volumes {
		for _, source := range v.Projected.Sources {
			for _, item := range source.Secret.Items {
				content := require.File(t, p.secrets[source.Secret.Name][item.Key])
				require.NoError(t, os.WriteFile(filepath.Join(dir, item.Path), []byte(content), 0o644))
			}
		}
	}
	return "--volume=" + dir + ":/tls:ro"
}

func (p *pods) end(t *testing.T, i int) {
	t.Helper()
	mustRun(t, "docker", "stop", "--time=30", p.ids[i])
	mustRun(t, "docker", "rm", p.ids[i])
}

func (p *pods) start(t *testing.T, i int) {
	t.Helper()
	args := []string{"docker", "run", "--detach", "--network=" + p.network, "--network-alias=" + p.set.host(i), "--read-only", "--cap-drop=ALL",
		p.mount(t, p.set.Spec.Template.Spec.Volumes), "--volume=" + p.volume(i) + ":" + p.set.Spec.Template.Spec.Containers[0].dataMount()}
	c := p.set.Spec.Template.Spec.Containers[0]
	for _, entry := range c.environment(fmt.Sprintf("%s-%d", p.set.Metadata.Name, i)) {
		args = append(args, "--env="+entry)
	}
	id := mustRun(t, slices.Concat(args, []string{p.image}, c.Args)...)
	p.ids[i] = id
	t.Cleanup(func() {
		if t.Failed() {
			out, err := run(context.Background(), limit, nil, "sh", "-c", `docker logs --tail=20 "$0" 2>&1`, id)
			t.Log(out, err)
		}
		cleanUp(t, "docker", "rm", "--force", id)
	})
}

// secretFiles creates the certificates as deploy/kubernetes/fencelock.yaml says, and returns the files of its Secrets.
func secretFiles(t *testing.T, image string, set statefulSet) map[string]map[string]string {
	t.Helper()
	made := t.TempDir()
	command := []string{"docker", "run", "--rm", "--user=0", "--volume=" + made + ":/made", image, "cert", "create", "--tls-dir=/made",
		"--peers=" + set.host(0) + ":2380", "--also=fencelock", "--client=root"}
	for i := 1; i < set.Spec.Replicas; i++ {
		command = append(command, "--also="+set.host(i))
	}
	mustRun(t, command...)
	secret := func(ca, own string) map[string]string {
		return map[string]string{"ca.crt": made + "/" + ca + ".pem", "tls.crt": made + "/" + own + ".pem", "tls.key": made + "/" + own + ".key"}
	}
	return map[string]map[string]string{
		"fencelock-tls":      secret("ca", set.host(0)),
		"fencelock-peer-tls": secret("peer-ca", set.host(0)+"-peer"),
		"fencelock-root-tls": secret("ca", "root"),
	}
}
