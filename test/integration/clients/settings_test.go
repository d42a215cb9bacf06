//go:build system

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/windows"
)

// All workers of a language start at once, because a client keeps trying a wrong port for some seconds.
func TestConnectionSettings(t *testing.T) {
	t.Parallel()
	rig := sharedRig(t)
	secure := require.Must(rig.startCluster(clusterConfig{Users: true, ClientCerts: true}))(t)
	t.Cleanup(secure.close)
	plain := require.Must(rig.startCluster(clusterConfig{}))(t)
	t.Cleanup(plain.close)

	// Windows has saved these with CRLF and a byte order mark.
	saved := t.TempDir()
	save := func(name, text string) string {
		path := filepath.Join(saved, name)
		require.NoError(t, os.WriteFile(path, []byte(windows.Encodings(text)["UTF-8 with BOM"]), 0o600))
		return path
	}
	save("ca.pem", require.File(t, secure.CA))
	save("ann.pem", require.File(t, secure.Cert))
	save("ann.key", require.File(t, secure.Key))
	jwt := save("token", "a.b.c\n")

	named := func(more ...string) []string {
		return append(more, "FENCELOCK_CLIENT_CACERT="+secure.CA, "FENCELOCK_CLIENT_CERT="+secure.Cert, "FENCELOCK_CLIENT_KEY="+secure.Key)
	}

	wrongPorts := map[string]*worker{}
	for _, l := range languages {
		switch {
		case l.grpc:
			wrongPorts[l.name+" with TLS"] = startWorker(t, l, impatient, secure.HTTP, named()...)
			wrongPorts[l.name] = startWorker(t, l, impatient, plain.HTTP)
		case l.name != "asyncio":
			wrongPorts[l.name+" with TLS"] = startWorker(t, l, impatient, secure.Endpoints, named()...)
			wrongPorts[l.name] = startWorker(t, l, impatient, plain.Endpoints, "FENCELOCK_CLIENT_JWT_FILE="+jwt)
		}
	}
	for _, w := range wrongPorts {
		w.send("lock", "a", "15") // on a busy machine, a new JVM needs several seconds to get its first answer
	}

	for _, l := range languages {
		if l.name == "asyncio" {
			continue
		}
		endpoints := secure.HTTP
		if l.grpc {
			endpoints = secure.Endpoints
		}

		t.Run(l.name+"/own name", func(t *testing.T) {
			startWorker(t, l, patient, endpoints, named("FENCELOCK_CLIENT_USER=ann")...).do(ok, "lock", "orders/"+l.name, "50")
		})

		if l.grpc { // the tests of package client have the rest
			continue
		}

		t.Run(l.name+"/another name", func(t *testing.T) {
			w := startWorker(t, l, patient, endpoints, named("FENCELOCK_CLIENT_USER=root")...)
			if text := w.do(failed, "lock", "orders/root", "50"); !strings.Contains(text, `belongs to the user "ann", not to "root"`) {
				t.Errorf("got %q, want both users", text)
			}
		})

		t.Run(l.name+"/saved by Windows, in the home directory", func(t *testing.T) {
			variables := []string{"HOME=" + filepath.Dir(saved), "FENCELOCK_TLS_DIR=~/" + filepath.Base(saved)}
			variables = append(variables, "FENCELOCK_CLIENT_CACERT=~/"+filepath.Base(saved)+"/ca.pem")
			startWorker(t, l, patient, endpoints, variables...).do(ok, "lock", "orders/windows/"+l.name, "50")
		})
	}

	for name, w := range wrongPorts {
		if _, text := w.expect(failed, unavailable); !strings.Contains(text, "2379") || !strings.Contains(text, "2382") {
			t.Errorf("%s at the wrong port: got %q, want the usual ports", name, text)
		}
	}
}
