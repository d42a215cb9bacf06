//go:build system

package deploy

import (
	"context"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
)

// pods runs the chart's pods on Docker as a kubelet would: with their exact arguments, environments and
// volumes, and the headless Service's names. A JWT issuer inside the test stands in for the API server.
type pods struct {
	outside   host
	manifests manifests
	set       statefulSet
	network   string
	certs     string   // the directory that "fencelock cert create" has filled
	backup    string   // the directory of the backup volume
	ids       []string // of the members' containers

	secrets   map[string]map[string]string // paths, by Secret and key
	issuer    *issuer.Issuer
	apiServer *httptest.Server
}

func (s statefulSet) host(i int) string {
	return fmt.Sprintf("%s-%d.%s", s.Metadata.Name, i, s.Spec.ServiceName)
}

func (s statefulSet) clientHost(i int) string { return s.host(i) + ".fencelock.svc" }

func guide(t *testing.T) *docpage.Page {
	t.Helper()
	const dir = top + "/docs/operations"
	return docpage.Parse(require.File(t, dir, "kubernetes.md") + require.File(t, dir, "kubernetes-operations.md"))
}

// startPods starts the members, and returns when they are ready. args are for Helm.
func startPods(t *testing.T, outside host, args ...string) *pods {
	t.Helper()
	p := &pods{outside: outside, manifests: render(t, args...), network: fmt.Sprintf("fencelock-pods-%d", os.Getpid()), backup: t.TempDir()}
	require.NoError(t, os.Chmod(p.backup, 0o777)) // only Kubernetes has fsGroup
	p.set = decode[statefulSet](t, p.manifests, "StatefulSet", "fencelock")
	p.ids = make([]string, p.set.Spec.Replicas)

	p.createSecrets(t)
	mustRun(t, "docker", "network", "create", p.network)
	t.Cleanup(func() { cleanUp(t, "docker", "network", "rm", p.network) })
	p.startAPIServer(t)

	for i := range p.ids {
		t.Cleanup(func() { cleanUp(t, "docker", "volume", "rm", "--force", p.volume(i)) })
		p.startMember(t, i)
	}
	p.awaitReady(t)
	return p
}

// createSecrets runs the guide's commands for an installation without cert-manager.
func (p *pods) createSecrets(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	p.certs = filepath.Join(dir, "fencelock-certs")
	p.secrets = map[string]map[string]string{}

	script := "cd " + dir + `; kubectl() { echo "$*"; }` + "\n" + guide(t).Blocks(t, "Without cert-manager", 1)[0]
	for line := range strings.Lines(p.outside.shell(t, []string{"env"}, script)) {
		if args, ok := strings.CutPrefix(line, "-n fencelock create secret generic "); ok {
			words := strings.Fields(args)
			p.secrets[words[0]] = map[string]string{}
			for _, flag := range words[1:] {
				key, path, _ := strings.Cut(strings.TrimPrefix(flag, "--from-file="), "=")
				p.secrets[words[0]][key] = filepath.Join(dir, path)
			}
		}
	}
}

// startAPIServer serves the issuer's keys at the host's address in the pods' network.
func (p *pods) startAPIServer(t *testing.T) {
	t.Helper()
	var err error
	p.issuer, err = issuer.Start(t.TempDir())
	require.NoError(t, err)
	t.Cleanup(p.issuer.Close)

	gateway := mustRun(t, "docker", "network", "inspect", "--format={{(index .IPAM.Config 0).Gateway}}", p.network)
	p.apiServer = httptest.NewUnstartedServer(p.issuer)
	require.NoError(t, p.apiServer.Listener.Close())
	p.apiServer.Listener, err = net.Listen("tcp", net.JoinHostPort(gateway, "0"))
	require.NoError(t, err)
	p.apiServer.StartTLS()
	t.Cleanup(p.apiServer.Close)
}

// token returns a token for a service account.
func (p *pods) token(namespace, account, audience string) string {
	claims := p.issuer.Claims("system:serviceaccount:"+namespace+":"+account, time.Hour)
	claims["aud"] = []string{audience}
	return p.issuer.Sign(claims)
}

func (p *pods) volume(i int) string { return fmt.Sprintf("%s-%d", p.network, i) }

// directory returns a directory with these files, which a container can read.
func directory(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, os.Chmod(dir, 0o755))
	for name, content := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644))
	}
	return dir
}

// files returns the contents of a volume that is made of Secrets, ConfigMaps and tokens.
func (p *pods) files(t *testing.T, namespace string, of pod, v volume) map[string]string {
	t.Helper()
	if v.ConfigMap.Name != "" {
		return decode[struct{ Data map[string]string }](t, p.manifests, "ConfigMap", v.ConfigMap.Name).Data
	}

	files := map[string]string{}
	for _, source := range v.Projected.Sources {
		for _, item := range source.Secret.Items {
			files[item.Path] = require.File(t, p.secrets[source.Secret.Name][item.Key])
		}
		if token := source.ServiceAccountToken; token.Path != "" {
			files[token.Path] = p.token(namespace, of.Spec.ServiceAccountName, token.Audience)
		}
		if source.ConfigMap.Name == "fencelock-ca" { // the guide creates it
			files["ca.crt"] = require.File(t, p.secrets["fencelock-tls"]["ca.crt"])
		}
	}
	return files
}

// dockerRun returns the command that runs one container of a pod, but without the container's arguments.
func (p *pods) dockerRun(t *testing.T, namespace, name string, of pod, c container, flags ...string) []string {
	t.Helper()
	command := append([]string{"docker", "run", "--network=" + p.network, "--read-only", "--cap-drop=ALL"}, flags...)
	for _, mount := range c.VolumeMounts {
		i := slices.IndexFunc(of.Spec.Volumes, func(v volume) bool { return v.Name == mount.Name })
		switch mount.Name {
		case "data": // the caller mounts it, because each member has its own
		case "backup":
			command = append(command, "--volume="+p.backup+":"+mount.MountPath)
		default:
			command = append(command, "--volume="+directory(t, p.files(t, namespace, of, of.Spec.Volumes[i]))+":"+mount.MountPath+":ro")
		}
	}

	if of.Spec.AutomountServiceAccountToken {
		own := map[string]string{"ca.crt": require.File(t, p.issuer.CAFile), "token": p.token(namespace, of.Spec.ServiceAccountName, "api")}
		address, port, _ := net.SplitHostPort(p.apiServer.Listener.Addr().String())
		command = append(command, "--volume="+directory(t, own)+":/var/run/secrets/kubernetes.io/serviceaccount:ro",
			"--add-host=example.com:"+address, // the name in httptest's certificate
			"--env=KUBERNETES_SERVICE_HOST=example.com", "--env=KUBERNETES_SERVICE_PORT="+port)
	}

	for _, entry := range c.environment(name) {
		command = append(command, "--env="+entry)
	}
	return append(command, p.outside.image)
}

// runPod runs the containers of a pod in turn, until one fails.
func (p *pods) runPod(t *testing.T, namespace string, of pod) error {
	t.Helper()
	for _, c := range slices.Concat(of.Spec.InitContainers, of.Spec.Containers) {
		if _, err := run(t.Context(), testTimeout, nil, append(p.dockerRun(t, namespace, "", of, c, "--rm"), c.Args...)...); err != nil {
			return err
		}
	}
	return nil
}

// startMember starts a member's pod.
func (p *pods) startMember(t *testing.T, i int) {
	t.Helper()
	member := p.set.Spec.Template
	c := member.Spec.Containers[0]
	command := p.dockerRun(t, "fencelock", fmt.Sprintf("%s-%d", p.set.Metadata.Name, i), member, c, "--detach",
		"--network-alias="+p.set.host(i), "--network-alias="+p.set.clientHost(i), "--volume="+p.volume(i)+":"+c.dataMount())
	id := mustRun(t, append(command, c.Args...)...)
	p.ids[i] = id

	t.Cleanup(func() {
		if t.Failed() {
			out, err := run(context.Background(), testTimeout, nil, "sh", "-c", `docker logs --tail=20 "$0" 2>&1`, id)
			t.Log(out, err)
		}
		cleanUp(t, "docker", "rm", "--force", id)
	})
}

func (p *pods) stopMember(t *testing.T, i int) {
	t.Helper()
	mustRun(t, "docker", "stop", "--time=30", p.ids[i])
	mustRun(t, "docker", "rm", p.ids[i])
}

func (p *pods) awaitReady(t *testing.T) {
	t.Helper()
	for _, id := range p.ids {
		require.Eventually(t, testTimeout, poll, "a pod is ready", func() bool {
			out, err := run(t.Context(), testTimeout, nil, "docker", "exec", id, "/fencelock", "health")
			return err == nil && out == "ready"
		})
	}
}

// runHook runs the job that follows an installation or an upgrade.
func (p *pods) runHook(t *testing.T) {
	t.Helper()
	job := decode[struct{ Spec struct{ Template pod } }](t, p.manifests, "Job", "fencelock-setup")
	require.NoError(t, p.runPod(t, "fencelock", job.Spec.Template))
}

// adminKubectl stands in for kubectl in the guide's function "admin".
const adminKubectl = `kubectl() {
	case "$*" in
	"-n fencelock create token fencelock-admin-alice --audience fencelock")
		echo $TOKEN ;;
	"-n fencelock exec -i service/fencelock -c fencelock -- "*)
		shift 8
		docker exec -i $FIRST "$@" ;;
	*)
		echo "not what the test expects: kubectl $*" >&2
		exit 1 ;;
	esac
}
`

// asAdmin runs commands in a shell that has the guide's function "admin".
func (p *pods) asAdmin(t *testing.T, commands string) string {
	t.Helper()
	function, _, _ := strings.Cut(guide(t).Blocks(t, "Administer the cluster", 1)[0], "admin status")
	env := []string{"env", "TOKEN=" + p.token("fencelock", "fencelock-admin-alice", "fencelock"), "FIRST=" + p.ids[0]}
	return p.outside.shell(t, env, adminKubectl+function+commands)
}
