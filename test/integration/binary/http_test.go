//go:build long

package binary

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// Members and gateways serve one API: a lock taken through one is visible through the
// other.
func TestHTTP(t *testing.T) {
	t.Parallel()
	client, direct, beside := clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)
	args := program.MemberArgs(t.TempDir(), client, clustertest.FreeAddress(t))
	server := program.Start(t, append(args, "--listen-http", direct)...)
	if ready, _ := server.AwaitLine(t, "ready "); !strings.HasSuffix(ready, " console=http://"+direct) {
		t.Errorf("%q does not say where the console is", ready)
	}
	gateway := program.Start(t, "gateway", "--endpoints", client, "--listen-http", beside)
	gateway.AwaitLine(t, "ready http=http://"+beside)

	if status, text := program.Request(t, http.DefaultClient, "POST", "http://"+direct+"/v1/locks/a?owner=me"); status != 200 {
		t.Fatalf("at the member: %d %s", status, text)
	}
	status, text := program.Request(t, http.DefaultClient, "POST", "http://"+beside+"/v1/locks/a")
	if status != 423 || !strings.Contains(text, `"owner":"me"`) {
		t.Errorf("at the gateway: %d %s", status, text)
	}

	console := program.Command(t, "console", "--endpoints", client)
	out, err := console.StdoutPipe()
	if err != nil || console.Start() != nil {
		t.Fatal("cannot start fencelock console", err)
	}
	var own string
	_, _ = fmt.Fscan(out, &own)

	for _, address := range []string{own, "http://" + direct, "http://" + beside} {
		status, text := program.Request(t, http.DefaultClient, "GET", address)
		if status != 200 || !strings.Contains(text, "1 lock is held.") {
			t.Errorf("the console at %q: %d %s", address, status, text)
		}
	}

	if err := errors.Join(console.Process.Signal(syscall.SIGTERM), console.Wait()); err != nil {
		t.Errorf("fencelock console ended with %v", err)
	}
	gateway.Stop(t, syscall.SIGTERM)
	server.Stop(t, syscall.SIGTERM)
}

// With TLS and users, a certificate's common name is the caller's user, as for gRPC.
func TestHTTPWithCertificates(t *testing.T) {
	t.Parallel()
	ca := newCertificates(t, "root", "ann")
	client, at := clustertest.FreeAddress(t), clustertest.FreeAddress(t)
	args := program.MemberArgs(t.TempDir(), client, clustertest.FreeAddress(t))
	server := program.Start(t, append(args, "--listen-http", at, "--client-cert-auth",
		"--client-cert", ca("127.0.0.1.pem"), "--client-key", ca("127.0.0.1.key"), "--client-cacert", ca("ca.pem"))...)
	server.AwaitLine(t, "ready ")

	own := []string{"--endpoints", client, "--cacert", ca("ca.pem"), "--cert", ca("root.pem"), "--key", ca("root.key")}
	for _, args := range [][]string{{"user", "add", "root", "--no-password"}, {"user", "add", "ann", "--no-password"}, {"enable"}} {
		run(t, slices.Concat([]string{"auth"}, args, own)...).want(t, 0)
	}

	for name, want := range map[string]int{"root": 200, "ann": 403, "127.0.0.1": 403} {
		if status, text := program.Request(t, newHTTPSClient(t, ca, name), "POST", "https://"+at+"/v1/locks/of/"+name); status != want {
			t.Errorf("as %s: got %d, want %d: %s", name, status, want, text)
		}
	}

	server.Stop(t, syscall.SIGTERM)
}

// A user with a certificate can open a member's console without a quorum, and sees only her own locks.
func TestConsoleWithACertificate(t *testing.T) {
	t.Parallel()
	ca := newCertificates(t, "root", "ann")
	peers := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
	var servers []*program.Process
	var client, at string // of the last member

	// The history of a restored cluster begins with a gap, about which other members might know more.
	file := filepath.Join(t.TempDir(), "empty.db")
	run(t, "snapshot", "save", file, "--endpoints", clustertest.Start(t, 1).Endpoint(0)).want(t, 0)
	for _, peer := range peers {
		dir := t.TempDir()
		run(t, "snapshot", "restore", file, "--data-dir", dir, "--token-floor", "4000000000000000").want(t, 0)
		client, at = clustertest.FreeAddress(t), clustertest.FreeAddress(t)
		servers = append(servers, program.Start(t, "server", "--peers", strings.Join(peers, ","), "--name", peer, "--data-dir", dir,
			"--listen-client", client, "--listen-http", at, "--tls-dir", ca("")))
	}
	for _, server := range servers {
		server.AwaitLine(t, "ready ")
	}

	root := []string{"--endpoints", client, "--cacert", ca("ca.pem"), "--cert", ca("root.pem"), "--key", ca("root.key")}
	for _, command := range []string{
		"auth user add root --no-password",
		"auth grant ann --prefix ann/ --no-password",
		"auth enable",
		"acquire ann/orders --ttl 1h --reason test",
		"acquire ben/payouts --ttl 1h --reason test",
	} {
		run(t, append(strings.Fields(command), root...)...).want(t, 0)
	}

	ann := newHTTPSClient(t, ca, "ann")
	awaitPage := func(path, want string) string {
		t.Helper()
		var text string
		defer func() {
			if t.Failed() {
				t.Log(text)
			}
		}()
		require.Eventually(t, time.Minute, 100*time.Millisecond, fmt.Sprintf("%s says %q", path, want), func() bool {
			_, text = program.Request(t, ann, "GET", "https://"+at+path)
			return strings.Contains(text, want)
		})
		if strings.Contains(text, "payouts") {
			t.Errorf("%s shows another user's lock: %s", path, text)
		}
		return text
	}

	for _, path := range []string{"locks/ben/1", "locks?prefix=ben/", "history?name=ben/1", "events?prefix=ben/"} {
		awaitPage("/v1/"+path, `needs access to the prefix \"ben/\": ask an administrator`)
	}
	awaitPage("/v1/locks", "pass a prefix")

	// The member cannot query the other members on Ann's behalf. The pages must not report them as unreachable.
	for _, path := range []string{"/console/history", "/console/lock?name=ann/orders", "/v1/history?prefix=ann/"} {
		if text := awaitPage(path, "Only this member was asked"); strings.Contains(text, "did not answer") {
			t.Errorf("%s blames healthy members: %s", path, text)
		}
	}

	servers[0].Stop(t, syscall.SIGKILL)
	servers[1].Stop(t, syscall.SIGKILL)
	awaitPage("/console/cluster", "No quorum: 1 of 3 members is responding")
	awaitPage("/console", "orders")
	awaitPage("/console/lock?name=ann/orders", "was held manually")
	awaitPage("/console/history", "orders")
	if status, text := program.Request(t, newHTTPSClient(t, ca, "127.0.0.1"), "GET", "https://"+at+"/console"); status == 200 {
		t.Errorf("a certificate without a user gets the page: %s", text)
	}

	servers[2].Stop(t, syscall.SIGKILL)
}

// newHTTPSClient returns an HTTP client that presents the certificate of the given user.
func newHTTPSClient(t *testing.T, ca func(string) string, name string) *http.Client {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(ca(name+".pem"), ca(name+".key"))
	require.NoError(t, err)

	text, err := os.ReadFile(ca("ca.pem"))
	require.NoError(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)

	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}
