// Package kubernetes applies the manifests in deploy/kubernetes to a real API server, which keeps its
// objects in a fencelock member. Building that server takes minutes, so this is a part of "make test-release":
//
//	go test -C test/kubernetes ./...
package kubernetes

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	top     = "../.."
	startup = 2 * time.Minute // for steps whose duration is not under test
	admin   = "admin-token"
)

// server is an API server and the fencelock member that keeps its objects.
type server struct {
	dir, url, endpoint string
	member             *cluster.Member
	process            *exec.Cmd
}

// startServer runs an API server until the test ends.
func startServer(t *testing.T) *server {
	t.Helper()
	s := &server{dir: t.TempDir()}
	t.Cleanup(s.stop)
	require.NoError(t, s.runMember(t))
	require.NoError(t, s.run(t))
	s.awaitReady(t)
	return s
}

// build returns the path of the API server in the user's cache. It is a tool of this module, so that the
// packages which it shares with the tests, more than half, are compiled once. "go tool" would ignore
// the compiler's flags in GOFLAGS, and share nothing.
func build() (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	path := filepath.Join(cache, "fencelock", "kube-apiserver")
	cmd := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s", "-o", path, "k8s.io/kubernetes/cmd/kube-apiserver")
	cmd.Env = append(cmd.Environ(), "GOGC=400")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the API server: %w\n%s", err, out)
	}
	return path, nil
}

// runMember runs the member that stores the objects, and writes the list of known users.
func (s *server) runMember(t testing.TB) (err error) {
	if err := writeKey(filepath.Join(s.dir, "key.pem")); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(s.dir, "tokens.csv"), []byte(admin+`,admin,admin,"system:masters"`), 0o600); err != nil {
		return err
	}
	s.endpoint = clustertest.FreeAddress(t)
	s.member, err = cluster.Start(context.Background(), cluster.Config{DataDir: filepath.Join(s.dir, "member"), UnsafeNoFsync: true,
		ListenClient: []string{s.endpoint}, ListenPeer: []string{clustertest.FreeAddress(t)}})
	return err
}

func (s *server) run(t testing.TB) error {
	program, err := build()
	if err != nil {
		return err
	}
	address := clustertest.FreeAddress(t)
	s.url = "https://" + address
	_, port, _ := net.SplitHostPort(address)
	log, err := os.Create(filepath.Join(s.dir, "log-"+port))
	if err != nil {
		return err
	}
	defer log.Close()
	t.Cleanup(func() {
		if text, err := os.ReadFile(log.Name()); err == nil && t.Failed() {
			t.Logf("the API server says:\n%s", text[max(0, len(text)-4000):])
		}
	})
	key := filepath.Join(s.dir, "key.pem")
	s.process = exec.Command(program, "--etcd-servers=http://"+s.endpoint, "--bind-address=127.0.0.1", "--secure-port="+port,
		"--endpoint-reconciler-type=none", "--cert-dir="+filepath.Join(s.dir, "certs-"+port), "--token-auth-file="+filepath.Join(s.dir, "tokens.csv"),
		"--authorization-mode=RBAC", "--service-cluster-ip-range=10.0.0.0/24", "--disable-admission-plugins=ServiceAccount",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file="+key, "--service-account-signing-key-file="+key)
	s.process.Stdout, s.process.Stderr = log, log
	s.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return s.process.Start()
}

// writeKey creates the key that signs the tokens of service accounts.
func writeKey(path string) error {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	return os.WriteFile(path, text, 0o600)
}

func (s *server) stop() {
	if s.process != nil && s.process.Process != nil {
		_ = s.process.Process.Kill()
		_ = s.process.Wait()
	}
	if s.member != nil {
		_ = hooks.Of(s.member).Kill()
	}
}

func (s *server) config(token string) *rest.Config {
	return &rest.Config{Host: s.url, BearerToken: token, TLSClientConfig: rest.TLSClientConfig{Insecure: true}, QPS: -1}
}

func (s *server) admin() *kubernetes.Clientset { return kubernetes.NewForConfigOrDie(s.config(admin)) }

func (s *server) awaitReady(t testing.TB) {
	t.Helper()
	c := s.admin()
	eventually(t, "the API server is ready", func() error {
		body, err := c.Discovery().RESTClient().Get().AbsPath("/readyz").DoRaw(t.Context())
		if err == nil && !bytes.Equal(body, []byte("ok")) {
			err = errors.New(string(body))
		}
		if err == nil {
			_, err = c.CoreV1().Namespaces().Get(t.Context(), "default", meta.GetOptions{})
		}
		return err
	})
}

func eventually(t testing.TB, what string, holds func() error) {
	t.Helper()
	deadline := time.Now().Add(startup)
	for tick := time.Tick(50 * time.Millisecond); ; <-tick {
		err := holds()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("waited %v in vain until %s: %v", startup, what, err)
		}
	}
}
