package conn

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"strings"

	"google.golang.org/grpc/credentials"

	"github.com/fencelock/fencelock/internal/secure/certs"
)

// TLSFiles is client.TLSFiles: PEM files that are read again for every connection.
type TLSFiles struct{ CACert, Cert, Key string }

// Check reads the files. If one cannot be used, the error names it and says why.
func (f TLSFiles) Check() error {
	_, err := f.Config()
	return err
}

// Config returns a configuration with the current contents of the files.
func (f TLSFiles) Config() (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if (f.Cert == "") != (f.Key == "") {
		return nil, errors.New("TLS files: certificate and key go together")
	}

	var err error
	if f.CACert != "" {
		if cfg.RootCAs, err = certs.LoadPool(f.CACert); err != nil {
			return nil, err
		}
	}

	if f.Cert != "" {
		pair, err := certs.LoadKeyPair(f.Cert, f.Key)
		if err != nil {
			return nil, err
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	return cfg, nil
}

func (c *Conn) usesTLS() bool {
	isHTTPS := func(endpoint string) bool { return strings.HasPrefix(endpoint, "https://") }
	return c.config.TLS != nil || c.config.TLSFiles != (TLSFiles{}) || slices.ContainsFunc(c.config.Endpoints, isHTTPS)
}

// fileCredentials implements gRPC's credentials with TLSFiles.
type fileCredentials struct {
	credentials.TransportCredentials // serves the methods that do not connect, and so need no certificates
	files                            TLSFiles
}

func (f TLSFiles) credentials() (credentials.TransportCredentials, error) {
	if err := f.Check(); err != nil {
		return nil, err
	}
	return fileCredentials{credentials.NewTLS(nil), f}, nil
}

// ClientHandshake fails while the files do not match each other; gRPC tries again.
func (c fileCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	now, err := c.files.Config()
	if err != nil {
		return nil, nil, err
	}
	return credentials.NewTLS(now).ClientHandshake(ctx, authority, conn)
}

// Clone keeps the files. The embedded Clone would lose them.
func (c fileCredentials) Clone() credentials.TransportCredentials {
	return fileCredentials{c.TransportCredentials.Clone(), c.files}
}
