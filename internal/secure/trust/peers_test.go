package trust

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

// createPorts creates the files of a member's two ports, under CAs of their own.
func createPorts(t *testing.T) (peer, client Files) {
	t.Helper()
	dir := t.TempDir()
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}}))(t)

	path := func(name string) string { return filepath.Join(dir, name) }
	peer = Files{CertFile: path("a-peer.pem"), KeyFile: path("a-peer.key"), CAFile: path("peer-ca.pem")}
	client = Files{CertFile: path("a.pem"), KeyFile: path("a.key"), CAFile: path("ca.pem")}
	return peer, client
}

func writeBundle(t *testing.T, path string, authorities ...string) {
	t.Helper()
	require.NoError(t, os.WriteFile(path, []byte(strings.Join(authorities, "")), 0o600))
}

// A file has several CAs while one of them is being replaced. The two ports may share none, wherever it is in either file.
func TestEveryCAOfBothPortsIsCompared(t *testing.T) {
	peer, client := createPorts(t)
	otherPeer, otherClient := createPorts(t)
	peers := []string{require.File(t, peer.CAFile), require.File(t, otherPeer.CAFile)}
	clients := []string{require.File(t, client.CAFile), require.File(t, otherClient.CAFile)}

	writeBundle(t, peer.CAFile, peers...)
	writeBundle(t, client.CAFile, clients...)
	require.NoError(t, CheckPeerCA(peer, client))

	for i := range peers {
		for j := range clients {
			overlapping := slices.Clone(clients)
			overlapping[j] = peers[i]
			writeBundle(t, client.CAFile, overlapping...)

			if err := CheckPeerCA(peer, client); err == nil || !strings.Contains(err.Error(), sharedCADanger) {
				t.Errorf("CA %d of the peers is CA %d of the clients: got %v, want it refused", i, j, err)
			}
		}
	}
}

// Files are read for each connection, and reported only once. They must be refused every time, on either port.
func TestRefusedFilesStayRefused(t *testing.T) {
	for _, port := range []string{"peer", "client"} {
		t.Run(port, func(t *testing.T) {
			peer, client := createPorts(t)
			own, other := peer, client
			reloader := require.Must(NewPeerReloader(peer, client, nil, zap.NewNop()))(t)
			if port == "client" {
				own, other = client, peer
				reloader = require.Must(NewClientReloader(client, peer, zap.NewNop()))(t)
			}

			good := require.File(t, own.CAFile)
			intruder := require.Must(readPair(other.CertFile, other.KeyFile))(t).Leaf
			wantRefused := func(when string) {
				t.Helper()
				options := x509.VerifyOptions{Roots: reloader.current().ClientCAs, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
				if _, err := intruder.Verify(options); err == nil {
					t.Errorf("%s: the other port's certificate is accepted, want it refused", when)
				}
			}

			writeBundle(t, own.CAFile, good, require.File(t, other.CAFile))
			wantRefused("the first connection")
			wantRefused("the second connection")

			writeBundle(t, own.CAFile)
			wantRefused("with an empty file")
			writeBundle(t, own.CAFile, good, require.File(t, other.CAFile))
			wantRefused("after another error")
		})
	}
}
