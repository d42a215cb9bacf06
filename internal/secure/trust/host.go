package trust

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// HostAllowed reports whether a request is for one of these host names, or cannot have been rebound. IP addresses
// and localhost cannot, and with TLS the caller has checked the name against the certificate.
//
// It protects ports without TLS from DNS rebinding, by which a web page reaches them under a name of its own.
func HostAllowed(r *http.Request, names []string) bool {
	host := HostOf(r)
	_, err := netip.ParseAddr(host)
	isHost := func(name string) bool { return strings.EqualFold(name, host) }
	return r.TLS != nil || err == nil || isHost("localhost") || slices.ContainsFunc(names, isHost)
}

// HostOf returns the host that a request is for, without the port.
func HostOf(r *http.Request) string { return (&url.URL{Host: r.Host}).Hostname() }
