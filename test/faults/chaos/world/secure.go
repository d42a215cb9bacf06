//go:build linux

package world

import (
	"context"
	"path/filepath"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/secure/certs"
)

// The users of a world with Options.Secure.
const (
	Root = "root" // the run itself
	User = "app"  // it may use every lock, but is no administrator
)

// clientUsers all have the rights of User. The clients take turns, so that several users meet in a group commit.
var clientUsers = []string{User, "app2", "app3"}

// createCertificates creates the files of a secure world. The members' certificates are valid for their proxies too.
func (w *World) createCertificates() error {
	if !w.options.Secure {
		return nil
	}

	w.tlsDir = filepath.Join(w.folder, "tls")
	wanted := certs.Config{Dir: w.tlsDir, Also: []string{w.Hosts.Outside}, Clients: append([]string{Root}, clientUsers...), JWT: true}
	for _, host := range w.Hosts.Members {
		wanted.Hosts = append(wanted.Hosts, host.Address)
	}
	_, err := certs.Create(wanted)
	return err
}

// EnableUsers adds the users to an empty cluster and enables authentication, if the world is secure.
func (w *World) EnableUsers(ctx context.Context) error {
	if !w.options.Secure {
		return nil
	}

	commands := []string{"user add " + Root + " --no-password"}
	for _, user := range clientUsers {
		commands = append(commands, "grant "+user+" --all --no-password")
	}
	for _, command := range append(commands, "enable") {
		args := strings.Fields("auth " + command + " --request-timeout 60s --endpoints " + strings.Join(w.Etcd.Endpoints(), ","))
		if _, err := w.CLI(ctx, args...); err != nil {
			return err
		}
	}
	return nil
}

// TLSFiles returns a user's files, or none if the world is not secure.
func (w *World) TLSFiles(user string) client.TLSFiles {
	if !w.options.Secure {
		return client.TLSFiles{}
	}
	file := func(name string) string { return filepath.Join(w.tlsDir, name) }
	return client.TLSFiles{CACert: file("ca.pem"), Cert: file(user + ".pem"), Key: file(user + ".key")}
}

// loginVariables returns TLSFiles as variables for a process.
func (w *World) loginVariables(user string) []string {
	if !w.options.Secure {
		return nil
	}
	files := w.TLSFiles(user)
	return []string{"FENCELOCK_CLIENT_CACERT=" + files.CACert, "FENCELOCK_CLIENT_CERT=" + files.Cert, "FENCELOCK_CLIENT_KEY=" + files.Key}
}

// Dial returns a client of the given members, which logs in as root. The caller closes it.
func (w *World) Dial(endpoints ...string) (*clientv3.Client, error) {
	cfg := clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}
	if w.options.Secure {
		files := w.TLSFiles(Root)
		var err error
		cfg.TLS, err = transport.TLSInfo{TrustedCAFile: files.CACert, CertFile: files.Cert, KeyFile: files.Key}.ClientConfig()
		if err != nil {
			return nil, err
		}
	}
	return clientv3.New(cfg)
}
