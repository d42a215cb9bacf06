package main

import (
	"os"
	"path/filepath"

	"github.com/fencelock/fencelock/internal/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The worker starts with files that the cluster does not accept, as it would not accept those that have expired.
func renewedCertificate(s *scenario) {
	c, err := s.rig.startCluster(clusterConfig{ClientCerts: true})
	require.NoError(s, err)
	s.Cleanup(c.close)
	dir := s.TempDir()
	_, err = certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"ann"}})
	require.NoError(s, err)
	file := func(like string) string { return filepath.Join(dir, filepath.Base(like)) }

	endpoints := c.HTTP
	if s.language.grpc {
		endpoints = c.Endpoints
	}
	w := startWorker(s.T, s.language, patient, endpoints,
		"FENCELOCK_CLIENT_CACERT="+file(c.CA), "FENCELOCK_CLIENT_CERT="+file(c.Cert), "FENCELOCK_CLIENT_KEY="+file(c.Key))
	w.send("lock", s.lock, "1")
	w.expect(failed, unavailable)

	for _, renewed := range []string{c.CA, c.Cert, c.Key} {
		content, err := os.ReadFile(renewed)
		require.NoError(s, err)
		require.NoError(s, os.WriteFile(file(renewed), content, 0o600))
	}
	w.retry("lock", s.lock, "60")
	w.do(ok, "unlock")
}
