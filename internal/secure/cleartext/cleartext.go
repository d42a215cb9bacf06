// Package cleartext keeps passwords and JWTs off connections that cross the network without TLS, unless the user has
// asked for that by writing http:// before an endpoint.
//
// The decision is made from the settings alone, before any connection or lookup. It follows etcd's client, which uses
// TLS for all endpoints or for none, depending on the first. An endpoint counts as this machine only if its spelling
// says so, and no proxy from the environment applies to it.
package cleartext

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fencelock/fencelock/internal/envproxy"
)

// ErrRefused means that a password or a JWT was not sent, because the connection has no TLS.
var ErrRefused = errors.New("a password or JWT would be sent unencrypted")

// Check returns an error that wraps [ErrRefused] unless a client with these endpoints may send a password or a JWT.
// hasTLS reports whether the client has TLS settings.
func Check(endpoints []string, hasTLS bool) error {
	if encrypted(endpoints, hasTLS) {
		return nil
	}

	for _, endpoint := range endpoints {
		switch scheme := schemeOf(endpoint); {
		case scheme == "http", scheme == "unix", scheme == "unixs":
		case isLocal(endpoint) && envproxy.Advice(endpoints, endpoint) == "":
		case scheme == "https" || hasTLS:
			return fmt.Errorf("%w to %s, because the first endpoint has no TLS: use https:// for all endpoints", ErrRefused, endpoint)
		default:
			return fmt.Errorf("%w to %s: use TLS, or write the endpoint as http://%[2]s if you trust the network", ErrRefused, endpoint)
		}
	}
	return nil
}

// KeepTLS returns the options that make a client with TLS use it for every member. Otherwise etcd's client would send
// its login's token without TLS to a member that advertises an http:// address. cfg may be nil.
func KeepTLS(endpoints []string, cfg *tls.Config) []grpc.DialOption {
	if !encrypted(endpoints, cfg != nil) {
		return nil
	}
	return []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(cfg))}
}

func encrypted(endpoints []string, hasTLS bool) bool {
	if len(endpoints) == 0 {
		return hasTLS
	}
	scheme := schemeOf(endpoints[0])
	return scheme == "https" || scheme == "unixs" || (hasTLS && scheme != "http")
}

// schemeOf returns the scheme that etcd's client sees in an endpoint, or "".
func schemeOf(endpoint string) string {
	if scheme, _, _ := strings.Cut(endpoint, ":"); scheme == "unix" || scheme == "unixs" {
		return scheme
	}
	if u, err := url.Parse(endpoint); err == nil && strings.Contains(endpoint, "://") {
		return u.Scheme
	}
	return ""
}

// isLocal reports whether an endpoint names this machine. Dialing an empty or unspecified address leads there too.
func isLocal(endpoint string) bool {
	if !strings.Contains(endpoint, "://") {
		endpoint = "//" + endpoint
	}
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" {
		return false
	}

	if ip, err := netip.ParseAddr(u.Hostname()); err == nil {
		return ip.IsLoopback() || ip.IsUnspecified()
	}
	return u.Hostname() == "" || strings.EqualFold(u.Hostname(), "localhost")
}
