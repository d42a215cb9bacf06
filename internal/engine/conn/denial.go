package conn

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// explainedDenial marks a result of [ExplainDenial].
type explainedDenial struct{ error }

func (e explainedDenial) Unwrap() error { return e.error }

// ExplainDenial extends etcd's "permission denied" with the grant that covers the given lock names or name prefixes. The
// empty prefix means all locks. It returns other errors as they are, and so a denial that names its grant already.
func ExplainDenial(err error, names ...string) error {
	if !errors.Is(err, rpctypes.ErrPermissionDenied) || len(names) == 0 || errors.As(err, new(explainedDenial)) {
		return err
	}
	if slices.Contains(names, "") {
		return explainedDenial{fmt.Errorf("%w; this needs access to all locks", err)}
	}
	return explainedDenial{fmt.Errorf("%w; this needs %s", err, keys.NeededAccess(names...))}
}

// describeUser names the user whose rights the connection's requests have, if it knows that user.
func (c *Conn) describeUser() string {
	name := c.User()
	if name == "" && !c.callersOnly.Load() { // a gateway's callers log in as themselves
		name = c.certificateUser()
	}
	if name == "" {
		return "this user"
	}
	return fmt.Sprintf("the user %q", name)
}

// certificateUser returns the common name in the connection's certificate, or "" if it has none, or chooses one at run time.
func (c *Conn) certificateUser() string {
	cfg := c.config.TLS
	if c.config.TLSFiles != (TLSFiles{}) {
		cfg, _ = c.config.TLSFiles.Config() // nil while the files are being replaced
	}
	if cfg == nil || cfg.GetClientCertificate != nil || len(cfg.Certificates) != 1 {
		return ""
	}
	return commonName(cfg.Certificates[0])
}

func commonName(pair tls.Certificate) string {
	if len(pair.Certificate) == 0 {
		return ""
	}
	leaf, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil {
		return ""
	}
	return leaf.Subject.CommonName
}
