package client_test

import (
	"crypto/tls"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestUserWithoutPasswordMustOwnTheCertificate(t *testing.T) {
	dir := t.TempDir()
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"ann"}}))(t)
	files := client.TLSFiles{Cert: filepath.Join(dir, "ann.pem"), Key: filepath.Join(dir, "ann.key")}
	pair := require.Must(tls.LoadX509KeyPair(files.Cert, files.Key))(t)
	t.Setenv("FENCELOCK_CLIENT_CERT", files.Cert)
	t.Setenv("FENCELOCK_CLIENT_KEY", files.Key)

	open := func(cfg client.Config) error {
		cfg.Endpoints = []string{"unix://" + filepath.Join(dir, "nobody")}
		c, err := client.New(cfg)
		if err != nil {
			return err
		}
		return c.Close()
	}
	for way, try := range map[string]func(user string) error{
		"TLSFiles": func(user string) error { return open(client.Config{Username: user, TLSFiles: files}) },
		"TLS": func(user string) error {
			return open(client.Config{Username: user, TLS: &tls.Config{Certificates: []tls.Certificate{pair}}})
		},
		"variables": func(user string) error {
			t.Setenv("FENCELOCK_CLIENT_USER", user)
			_, err := client.ConfigFromEnv()
			return err
		},
	} {
		if err := try("ann"); err != nil {
			t.Errorf("%s with its own user: got %v, want no error", way, err)
		}
		if err := try("root"); err == nil || !strings.Contains(err.Error(), `"ann", not to "root"`) {
			t.Errorf("%s with another user: got %v, want an error with both users", way, err)
		}
	}
}
