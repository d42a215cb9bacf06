package trust

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// HostAllowed reports whether a request is for one of the given host names, or is immune to DNS rebinding. IP
// addresses and localhost are immune, and so is TLS, where the caller has checked the name against the certificate.
//
// It protects ports without TLS from DNS rebinding, in which a web page reaches them under its own domain name.
func HostAllowed(r *http.Request, names []string) bool {
	host := HostOf(r)
	_, err := netip.ParseAddr(host)
	isHost := func(name string) bool { return strings.EqualFold(name, host) }
	return r.TLS != nil || err == nil || isHost("localhost") || slices.ContainsFunc(names, isHost)
}

// HostOf returns the host that a request is for, without the port.
func HostOf(r *http.Request) string { return (&url.URL{Host: r.Host}).Hostname() }
