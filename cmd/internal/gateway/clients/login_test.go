package clients

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/certs"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/test/require"
)

// Both clients log in at a server whose certificate is signed by the cluster's own CA. The
// Python client presents a certificate, too. Each program gets the server's URL.
func TestLoginOverTLS(t *testing.T) {
	programs := map[string]string{
		"Python": `
import fencelock, ssl, sys
context = ssl.create_default_context(cafile="ca.pem")
try:
    fencelock.Client(sys.argv[1], user="ann", password="secret", context=context).lock("a", timeout=1).__enter__()
except fencelock.UncertainError as error:
    assert "certificate" in str(error), error
else:
    raise AssertionError("a lock without a certificate")
context.load_cert_chain("ann.pem", "ann.key")
with fencelock.Client(sys.argv[1], user="ann", password="secret", context=context).lock("a") as lock:
    lock.put("k", "v")
    assert lock.get("k") == b"v"
try:
    fencelock.Client(sys.argv[1], user="ann", password="guess", context=context).lock("a").__enter__()
except fencelock.FencelockError as error:
    assert "wrong user name" in str(error), error
else:
    raise AssertionError("a lock with a wrong password")
`,
		"JavaScript": `
import { Client } from "` + absolute(t, "../../../../client/js/fencelock.js") + `"
const login = (password) => new Client({ endpoints: process.argv[1], user: "ann", password })
await login("secret").lock("a", async (l) => {
  await l.put("k", "v")
  if (String(await l.get("k")) !== "v") throw new Error("another value")
})
await login("guess").lock("a", () => { throw new Error("a lock with a wrong password") })
  .catch((error) => { if (!error.message.includes("wrong user name")) throw error })
`,
	}
	dir := t.TempDir()
	require.NoError(t, second(certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"ann"}})))
	cluster := clustertest.Start(t, 1)
	enableUsers(t, cluster)
	for language, program := range programs {
		t.Run(language, func(t *testing.T) {
			api, err := gateway.New(gateway.Config{Client: client.Config{Endpoints: cluster.Endpoints()}})
			require.NoError(t, err)
			defer api.Close()
			server := httptest.NewUnstartedServer(api)
			server.Config.ErrorLog = log.New(io.Discard, "", 0) // one client has no certificate at first
			server.TLS = secure(t, dir, language == "Python")
			server.StartTLS()
			defer server.Close()
			cmd := interpreters[language].command("", append(interpreters[language].eval, program, server.URL)...)
			cmd.Dir = dir
			cmd.Env = append(cmd.Env, "PYTHONPATH="+absolute(t, "../../../../client/python"), "NODE_EXTRA_CA_CERTS=ca.pem")
			run(t, cmd)
		})
	}
}

func enableUsers(t *testing.T, cluster *clustertest.Cluster) {
	t.Helper()
	etcd, ctx := cluster.Client(t), t.Context()
	for _, user := range []string{"root", "ann"} {
		require.NoError(t, second(etcd.UserAdd(ctx, user, "secret")))
		require.NoError(t, second(etcd.UserGrantRole(ctx, user, "root")))
	}
	require.NoError(t, second(etcd.AuthEnable(ctx)))
}

// secure returns the TLS settings of a server that may demand certificates of its clients.
func secure(t *testing.T, dir string, demand bool) *tls.Config {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "127.0.0.1.pem"), filepath.Join(dir, "127.0.0.1.key"))
	require.NoError(t, err)
	text, err := os.ReadFile(filepath.Join(dir, "ca.pem"))
	require.NoError(t, err)
	cfg := &tls.Config{Certificates: []tls.Certificate{pair}, ClientCAs: x509.NewCertPool()}
	cfg.ClientCAs.AppendCertsFromPEM(text)
	if demand {
		cfg.ClientAuth = tls.RequireAndVerifyClientCert
	}
	return cfg
}

func absolute(t *testing.T, path string) string {
	t.Helper()
	path, err := filepath.Abs(path)
	require.NoError(t, err)
	return path
}
