//go:build system

package deploy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

// statefulSet holds the fields of a StatefulSet that determine a member's settings.
type statefulSet struct {
	Metadata struct{ Name string }
	Spec     struct {
		ServiceName         string
		Replicas            int
		PodManagementPolicy string
		Template            pod
	}
}

// pod is a pod, or the template for one.
type pod struct {
	Spec struct {
		ServiceAccountName           string
		AutomountServiceAccountToken bool
		EnableServiceLinks           *bool
		TopologySpreadConstraints    []spread
		InitContainers, Containers   []container
		Volumes                      []volume
	}
}

type volume struct {
	Name      string
	ConfigMap struct{ Name string }
	Projected struct {
		Sources []struct {
			ConfigMap           struct{ Name string }
			ServiceAccountToken struct{ Audience, Path string }
			Secret              struct {
				Name  string
				Items []struct{ Key, Path string }
			}
		}
	}
}

type spread struct {
	TopologyKey, WhenUnsatisfiable string
	MaxSkew, MinDomains            int
}

type container struct {
	Name         string
	Args         []string
	Env          []struct{ Name, Value string }
	VolumeMounts []struct{ Name, MountPath string }
	Ports        []struct {
		Name          string
		ContainerPort int
	}
	LivenessProbe, ReadinessProbe struct {
		HTTPGet struct{ Path, Port string }
	}
}

func readStatefulSet(t *testing.T, args ...string) statefulSet {
	t.Helper()
	return decode[statefulSet](t, render(t, args...), "StatefulSet", "fencelock")
}

// memberConfig returns the configuration that an environment describes, without any DNS lookup. It replaces the TLS directory
// with a temporary one that has certificates.
func memberConfig(t *testing.T, env []string) cluster.Config {
	t.Helper()
	cfg, err := config.Load(config.Sources{Env: env})
	require.NoError(t, err)
	if cfg.Server.TLSDir != "" {
		cfg.Server.TLSDir = t.TempDir()
		require.NoError(t, require.ErrOf(certs.Create(certs.Config{Dir: cfg.Server.TLSDir, Hosts: []string{"member"}})))
	}
	if cfg.Server.ListenHTTP != "0.0.0.0:2382" {
		t.Errorf("the HTTP API is at %q, want 0.0.0.0:2382", cfg.Server.ListenHTTP)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	member, err := cfg.Server.Member(ctx)
	require.NoError(t, err)
	return member
}

func wantOwnPeerCA(t *testing.T, member cluster.Config) {
	t.Helper()
	if ca := member.PeerTLS.CAFile; ca == "" || ca == member.ClientTLS.CAFile {
		t.Errorf("the peers' CA is %q, and the clients' %q; want the peers to have their own", ca, member.ClientTLS.CAFile)
	}
}

// Every pod finds itself in the list of peers without a DNS lookup, and listens where its
// probes and services expect it.
func TestKubernetesMembers(t *testing.T) {
	for _, members := range []string{"1", "3"} {
		t.Run(members, func(t *testing.T) { wantMemberSettings(t, readStatefulSet(t, "--set=members="+members)) })
	}
}

func wantMemberSettings(t *testing.T, set statefulSet) {
	if set.Spec.PodManagementPolicy != "Parallel" {
		t.Errorf("podManagementPolicy %s: the first start needs all members at once", set.Spec.PodManagementPolicy)
	}
	if links := set.Spec.Template.Spec.EnableServiceLinks; links == nil || *links {
		t.Error("enableServiceLinks is not false: FENCELOCK_PORT would come into the environment")
	}

	c := set.Spec.Template.Spec.Containers[0]
	var peers []string
	for i := range set.Spec.Replicas {
		peers = append(peers, set.host(i)+":2380")
	}
	if want := []string{"server", "--peers=" + strings.Join(peers, ",")}; !slices.Equal(c.Args, want) {
		t.Fatalf("got the arguments %q, want %q", c.Args, want)
	}

	for i, peer := range peers {
		pod := fmt.Sprintf("%s-%d", set.Metadata.Name, i)
		member := memberConfig(t, append(c.environment(pod), "FENCELOCK_SERVER_PEERS="+strings.Join(peers, ",")))
		got := fmt.Sprintf("%s%v %v %v %v %s", member.Name, member.InitialCluster[member.Name],
			member.ListenPeer, member.ListenClient, member.AdvertiseClient, member.ListenMetrics)
		want := fmt.Sprintf("%s[%s] [0.0.0.0:2380] [0.0.0.0:2379] [%s] 0.0.0.0:2381", peer, peer, set.clientHost(i)+":2379")
		if got != want {
			t.Errorf("pod %d: got %s, want %s", i, got, want)
		}

		wantOwnPeerCA(t, member)
		if want := []string{"k8s/fencelock/fencelock-setup"}; !slices.Equal(member.Admins, want) {
			t.Errorf("pod %d: got the administrators %q, want %q, which also turns authentication on", i, member.Admins, want)
		}
	}

	const want = "[{client 2379} {peer 2380} {metrics 2381} {https 2382}] {{/livez metrics}} {{/readyz metrics}}"
	if got := fmt.Sprint(c.Ports, c.LivenessProbe, c.ReadinessProbe); got != want {
		t.Errorf("ports and probes: %s", got)
	}
}

// The guide's values for a renamed issuer reach the members.
func TestKubernetesIssuerAliases(t *testing.T) {
	set := readStatefulSet(t, "--values=testdata/renamed-issuer.yaml", "--set=members=1")
	env := set.Spec.Template.Spec.Containers[0].environment("fencelock-0")
	member := memberConfig(t, append(env, "FENCELOCK_SERVER_PEERS="+set.host(0)+":2380"))

	for _, name := range []string{"https://kubernetes.default.svc.cluster.local", "https://oidc.example"} {
		if want := (cluster.Issuer{URL: name, AliasOf: "kubernetes"}); !slices.Contains(member.Issuers, want) {
			t.Errorf("got the issuers %+v, want %+v among them", member.Issuers, want)
		}
	}
}

// Members never share a node, even if Kubernetes has only one or two nodes.
func TestKubernetesNodes(t *testing.T) {
	set := readStatefulSet(t)
	want := spread{TopologyKey: "kubernetes.io/hostname", WhenUnsatisfiable: "DoNotSchedule", MaxSkew: 1, MinDomains: set.Spec.Replicas}
	if got := set.Spec.Template.Spec.TopologySpreadConstraints; !slices.Contains(got, want) {
		t.Errorf("got %+v, want %+v among them", got, want)
	}
}

// dataMount returns the path at which the container mounts the member's volume.
func (c container) dataMount() string {
	for _, mount := range c.VolumeMounts {
		if mount.Name == "data" {
			return mount.MountPath
		}
	}
	return ""
}

func (c container) environment(pod string) []string {
	var env []string
	for _, entry := range c.Env {
		value := strings.ReplaceAll(entry.Value, "$(POD_NAME)", pod)
		if entry.Name == "POD_NAME" { // a reference, not a value
			value = pod
		}
		env = append(env, entry.Name+"="+value)
	}
	return env
}

// verify checks a unit with systemd-analyze. The unit's program must exist for that, so /bin/true stands in for fencelock.
func verify(t *testing.T, name, unit string) error {
	t.Helper()
	unit = strings.ReplaceAll(unit, "/usr/local/bin/fencelock", "/bin/true")
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(unit), 0o600))

	const script = `out=$(systemd-analyze verify --recursive-errors=no "$0" 2>&1) && test -z "$out" || { echo "$out"; exit 1; }`
	_, err := run(t.Context(), testTimeout, nil, "sh", "-c", script, path)
	return err
}

func TestSystemdUnit(t *testing.T) {
	for _, name := range []string{"fencelock.service", "fencelock-backup.service", "fencelock-backup.timer"} {
		if err := verify(t, name, require.File(t, top, "deploy/systemd", name)); err != nil {
			t.Error(err)
		}
	}

	unit := require.File(t, top, "deploy/systemd/fencelock.service")
	for right, wrong := range map[string]string{
		"ProtectSystem=strict": "ProtectSystem=strickt",
		"TimeoutStopSec=":      "TimeoutStopSecs=",
		"ExecStart=/":          "ExecStart=",
	} {
		if err := verify(t, "fencelock.service", strings.Replace(unit, right, wrong, 1)); err == nil {
			t.Errorf("%q for %q is not noticed", wrong, right)
		}
	}
}

// exposure is systemd's security score for a unit, in tenths: 0 is safest, up to 20 is
// OK, and a service with no hardening scores 96.
const exposure = "20"

func TestSystemdExposure(t *testing.T) {
	for _, name := range []string{"fencelock.service", "fencelock-backup.service"} {
		unit := filepath.Join(top, "deploy/systemd", name)
		mustRun(t, "systemd-analyze", "security", "--offline=true", "--threshold="+exposure, "--no-pager", unit)
	}
}

// The example settings are parsed like any other environment.
func TestSystemdSettings(t *testing.T) {
	var env []string
	for line := range strings.Lines(require.File(t, top, "deploy/systemd/fencelock.env")) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			env = append(env, line)
		}
	}

	member := memberConfig(t, append(env,
		"FENCELOCK_SERVER_NAME=b.example", "FENCELOCK_SERVER_LISTEN_PEER=0.0.0.0:2380", "FENCELOCK_SERVER_LISTEN_CLIENT=0.0.0.0:2379"))
	if len(member.InitialCluster) != 3 || member.Name != "b.example" {
		t.Errorf("got member %q of %v, want b.example of three", member.Name, member.InitialCluster)
	}
	wantOwnPeerCA(t, member)
	if !slices.Equal(member.Admins, []string{"root"}) {
		t.Errorf("got the administrators %q, want root, which turns authentication on", member.Admins)
	}
	if member.ListenMetrics != "0.0.0.0:2381" {
		t.Errorf("the metrics are at %q, want 0.0.0.0:2381, where Prometheus looks for them", member.ListenMetrics)
	}

	cfg, err := config.Load(config.Sources{Env: env})
	require.NoError(t, err)
	known := slices.DeleteFunc(cfg.Settings, func(s config.Setting) bool { return s.Source != "environment" })
	if len(known) != len(env) {
		t.Errorf("%d variables of %d are settings", len(known), len(env))
	}
}
