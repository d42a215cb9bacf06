package serve

import (
	"context"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// testGateway is a run of "fencelock gateway".
type testGateway struct {
	stderr clitest.Output
	stop   context.CancelFunc
	done   chan struct{}
	code   int
}

func startGateway(t *testing.T, env []string, args ...string) *testGateway {
	ctx, stop := context.WithCancel(clitest.Context(t))
	g := &testGateway{stop: stop, done: make(chan struct{})}
	go func() {
		defer close(g.done)
		g.code = clitest.Run(ctx, app.Process{
			Args: append([]string{"gateway"}, args...), Env: env, Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: &g.stderr,
		})
	}()
	t.Cleanup(func() {
		stop()
		<-g.done
	})
	return g
}

// awaitOutput waits until the gateway has printed text. It fails if the gateway ends or gets ready without that.
func (g *testGateway) awaitOutput(t *testing.T, text string) {
	t.Helper()
	require.Eventually(t, require.Timeout, 10*time.Millisecond, "the gateway prints "+text, func() bool {
		return wait.Closed(g.done) || strings.Contains(g.stderr.String(), text) || strings.Contains(g.stderr.String(), "ready http=")
	})
	if got := g.stderr.String(); !strings.Contains(got, text) {
		t.Fatalf("got %q, want it to contain %q", got, text)
	}
}

// awaitRefusal waits until the gateway has refused to start, for a reason.
func (g *testGateway) awaitRefusal(t *testing.T, reason string) {
	t.Helper()
	g.awaitOutput(t, reason)
	<-g.done
	clitest.Result{Code: g.code, Stderr: g.stderr.String()}.Want(t, app.ExitUsage, "--insecure")
}

func TestGatewayWithoutTLSStaysOnLoopback(t *testing.T) {
	t.Parallel()
	port := func() string { return strings.TrimPrefix(clustertest.FreeAddress(t), "127.0.0.1") }
	env := clitest.At(clustertest.FreeAddress(t)).Env // none of this needs a cluster

	for _, host := range []string{"0.0.0.0", "[::]"} {
		startGateway(t, env, "--listen-http", host+port()).awaitRefusal(t, "no TLS")
	}
	inImage := append(slices.Clone(env), "FENCELOCK_SERVER_LISTEN_HTTP=0.0.0.0"+port())
	startGateway(t, inImage).awaitRefusal(t, "no TLS")

	startGateway(t, append(inImage, "FENCELOCK_SERVER_INSECURE=true")).awaitOutput(t, "ready http=")
	startGateway(t, env, "--listen-http", "0.0.0.0"+port(), "--insecure").awaitOutput(t, "ready http=")
	startGateway(t, env, "--listen-http", "localhost"+port()).awaitOutput(t, "ready http=")
}

// The cluster admits only clients with a certificate, and the gateway has root's. Its callers have none.
func TestGatewayBeyondLoopbackNeedsUsers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"root"}}))(t)
	own := require.Must(certs.FindMember(dir, "127.0.0.1"))(t).Client
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.ClientTLS = cluster.TLS{CertFile: own.Cert, KeyFile: own.Key, CAFile: own.CA, ClientCertAuth: true}
	}})
	root := clitest.At(c.Endpoints()...).With("FENCELOCK_CLIENT_CACERT="+own.CA,
		"FENCELOCK_CLIENT_CERT="+filepath.Join(dir, "root.pem"), "FENCELOCK_CLIENT_KEY="+filepath.Join(dir, "root.key"))
	start := func(args ...string) *testGateway {
		address := strings.Replace(clustertest.FreeAddress(t), "127.0.0.1", "0.0.0.0", 1)
		return startGateway(t, root.Env, append(args, "--listen-http", address, "--client-cert", own.Cert, "--client-key", own.Key)...)
	}

	start().awaitRefusal(t, "no users")

	// Silence is not taken for either answer.
	c.Stop(0)
	patient, interrupted := start("--request-timeout", "1s"), start("--request-timeout", "1s")
	interrupted.awaitOutput(t, "waiting for the cluster")
	interrupted.stop()
	<-interrupted.done
	if interrupted.code != app.ExitOK {
		t.Errorf("stopped while it waited: got exit code %d, want 0: %s", interrupted.code, &interrupted.stderr)
	}
	patient.awaitOutput(t, "waiting for the cluster")
	c.Restart(0)
	patient.awaitRefusal(t, "no users")

	etcd := c.Client(t)
	require.Must(etcd.UserAdd(t.Context(), "root", "secret"))(t)
	require.Must(etcd.UserGrantRole(t.Context(), "root", "root"))(t)
	require.Must(etcd.AuthEnable(t.Context()))(t)
	start().awaitOutput(t, "ready http=https://")
}
