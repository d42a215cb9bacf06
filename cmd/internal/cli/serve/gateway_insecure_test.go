package serve

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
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
	done   chan struct{}
	code   int
}

func startGateway(t *testing.T, env []string, args ...string) *testGateway {
	ctx, stop := context.WithCancel(clitest.Context(t))
	g := &testGateway{done: make(chan struct{})}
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
		startGateway(t, env, "--listen-http", host+port()).awaitRefusal(t, "without TLS")
	}
	inImage := append(slices.Clone(env), "FENCELOCK_SERVER_LISTEN_HTTP=0.0.0.0"+port())
	startGateway(t, inImage).awaitRefusal(t, "without TLS")

	startGateway(t, append(inImage, "FENCELOCK_SERVER_INSECURE=true")).awaitOutput(t, "ready http=")
	startGateway(t, env, "--listen-http", "0.0.0.0"+port(), "--insecure").awaitOutput(t, "ready http=")
	startGateway(t, env, "--listen-http", "localhost"+port()).awaitOutput(t, "ready http=")
}

// The cluster admits only clients with a certificate, and the gateway has root's.
func TestGatewayBeyondLoopbackServesNoStrangers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"root"}}))(t)
	own := require.Must(certs.FindMember(dir, "127.0.0.1"))(t).Client
	rootCert, rootKey := filepath.Join(dir, "root.pem"), filepath.Join(dir, "root.key")
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.ClientTLS = cluster.TLS{CertFile: own.Cert, KeyFile: own.Key, CAFile: own.CA, ClientCertAuth: true}
	}})
	env := clitest.At(c.Endpoints()...).
		With("FENCELOCK_CLIENT_CACERT="+own.CA, "FENCELOCK_CLIENT_CERT="+rootCert, "FENCELOCK_CLIENT_KEY="+rootKey).Env

	start := func(host string, args ...string) (address string) {
		address = clustertest.FreeAddress(t)
		args = append(args, "--listen-http", strings.Replace(address, "127.0.0.1", host, 1), "--client-cert", own.Cert, "--client-key", own.Key)
		startGateway(t, env, args...).awaitOutput(t, "ready http=https://")
		return address
	}

	// Only the gateway with --client-cert-auth asks for the certificate.
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(require.File(t, own.CA)))
	pair := require.Must(tls.LoadX509KeyPair(rootCert, rootKey))(t)
	caller := &http.Client{Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}, DisableKeepAlives: true,
	}}
	wantGet := func(target string, status int, text string) {
		t.Helper()
		resp := require.Must(caller.Get("https://" + target))(t)
		defer resp.Body.Close()
		if body := string(require.Must(io.ReadAll(resp.Body))(t)); resp.StatusCode != status || !strings.Contains(body, text) {
			t.Errorf("%s: got %d %.300s, want %d and %q", target, resp.StatusCode, body, status, text)
		}
	}

	wantGet(start("127.0.0.1")+"/v1/locks", 200, "")
	wantGet(start("0.0.0.0", "--insecure")+"/v1/locks", 200, "")
	wantGet(start("0.0.0.0", "--client-cacert", own.CA, "--client-cert-auth")+"/v1/locks", 200, "")

	address := start("0.0.0.0")
	for _, path := range []string{"/v1/cluster", "/openapi.yaml", "/console/style.css"} {
		wantGet(address+path, 200, "")
	}
	for _, path := range []string{"/v1/locks", "/v1/locks/a.css", "/console"} {
		wantGet(address+path, 403, "authentication is off")
		wantGet("root:secret@"+address+path, 403, "authentication is off")
	}

	etcd := c.Client(t)
	require.Must(etcd.UserAdd(t.Context(), "root", "secret"))(t)
	require.Must(etcd.UserGrantRole(t.Context(), "root", "root"))(t)
	require.Must(etcd.AuthEnable(t.Context()))(t)
	wantGet("root:secret@"+address+"/v1/locks", 200, "")
	wantGet(address+"/v1/locks", 401, "this cluster has users")
	wantGet(address+"/console", 401, "<html")
	page, open := start("0.0.0.0"), start("0.0.0.0", "--insecure")
	wantGet("root:secret@"+page+"/console", 200, "<html")
	wantGet("root:secret@"+open+"/v1/locks", 200, "")

	require.Must(etcd.AuthDisable(t.Context()))(t)
	wantGet(address+"/v1/locks", 403, "authentication is off")
	wantGet("root:guess@"+address+"/v1/locks", 403, "authentication is off")
	wantGet("root:secret@"+address+"/v1/locks", 403, "serves only callers who log in") // this login is cached
	wantGet("root:secret@"+page+"/console", 401, "<html")
	wantGet("root:secret@"+page+"/console", 403, "authentication is off")
	wantGet("root:secret@"+open+"/v1/locks", 200, "")

	require.Must(etcd.AuthEnable(t.Context()))(t)
	wantGet("root:secret@"+address+"/v1/locks", 200, "")
}
