// Package auth deals with the credentials that a request's context carries to etcd; see package
// outgoing. The gateway puts them there; the API and the console have no user of their own.
package auth

import (
	"context"
	"errors"
	"net/http"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/secure/cleartext"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// NewClient returns a client without rights of its own, whatever its certificate. Each request has those of its caller.
func NewClient(cfg client.Config) (*client.Client, error) {
	if cfg.Username != "" || cfg.JWTFile != "" {
		return nil, errors.New("the API has no user of its own: each caller logs in as itself")
	}

	if cfg.TLSFiles == (client.TLSFiles{}) { // the files apply to every member anyway
		cfg.DialOptions = append(cleartext.KeepTLS(cfg.Endpoints, cfg.TLS), cfg.DialOptions...)
	}

	c, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	core.Of(c).Conn.ServeCallersOnly()
	return c, nil
}

// CheckEncrypted returns an error unless a client with these settings may send a password or a JWT.
func CheckEncrypted(cfg client.Config) error {
	return cleartext.Check(cfg.Endpoints, cfg.TLS != nil || cfg.TLSFiles != (client.TLSFiles{}))
}

// LoggedIn reports whether ctx carries the credentials of an etcd user.
func LoggedIn(ctx context.Context) bool {
	caller, _ := outgoing.CallerOf(ctx)
	return caller != outgoing.Caller{}
}

// User returns the name under which a request has logged in with a password or a JWT, or "".
func User(r *http.Request) string {
	if user, _, _ := r.BasicAuth(); user != "" {
		return user
	}

	if caller, _ := outgoing.CallerOf(r.Context()); caller.Token != "" {
		return conn.TokenUser(caller.Token)
	}
	return ""
}

// ByCertificate reports whether the credentials in ctx come from hooks.Member.OnBehalf. They
// contain a secret of the member in this process, and must not be sent to other members.
func ByCertificate(ctx context.Context) bool {
	caller, _ := outgoing.CallerOf(ctx)
	return caller.OnBehalf != ""
}

// OwnHistoryOnly explains to a caller who logged in with a certificate why the other members are missing from the history.
const OwnHistoryOnly = "Only this member was asked, because it cannot pass your certificate on to the others. " +
	"They may know more about the gaps: use fencelock history, or log in with a password, here or at fencelock console."

// NeedsLogin reports whether err means that the caller has to log in, or to log in again.
func NeedsLogin(err error) bool {
	return errors.Is(err, rpctypes.ErrAuthFailed) ||
		errors.Is(err, rpctypes.ErrUserEmpty) ||
		errors.Is(err, rpctypes.ErrInvalidAuthToken) ||
		errors.Is(err, rpctypes.ErrAuthOldRevision)
}

// Login is the login of a request that has a password or a JWT. The gateway stores it in the request's context under [LoginKey].
type Login interface {
	// Repeat logs in again, and puts the new token into the request's context.
	Repeat() error
}

// LoginKey is the context key of a request's [Login].
type LoginKey struct{}

// Refused reports whether err means that a login is invalid, or lacks a permission.
func Refused(err error) bool { return NeedsLogin(err) || errors.Is(err, rpctypes.ErrPermissionDenied) }
