package config

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
)

// ParseAddress parses a host:port or URL. The scheme is empty if none was given. The host
// is in its canonical form, which is the same for all members.
func ParseAddress(address string) (*url.URL, error) {
	raw := address
	if !strings.Contains(raw, "://") {
		raw = "//" + raw
	}
	u, err := url.Parse(raw)
	if err != nil {
		return nil, fmt.Errorf("%q: want host:port or a URL", address)
	}

	port, err := strconv.ParseUint(u.Port(), 10, 16)
	switch {
	case u.Scheme != "" && u.Scheme != "http" && u.Scheme != "https":
		return nil, fmt.Errorf("%q: want http or https, or no scheme", address)
	case strings.Contains(u.Host, "::") && !strings.HasPrefix(u.Host, "["):
		return nil, fmt.Errorf("%q: want an IPv6 address in brackets, as in [fd00::1]:2379", address)
	case strings.Contains(u.Hostname(), ":") && !strings.HasPrefix(u.Host, "["):
		return nil, fmt.Errorf("%q: want a comma between two addresses, or an IPv6 address in brackets", address)
	case u.Hostname() == "" || err != nil || port == 0:
		return nil, fmt.Errorf("%q: want a host and a port, as in 10.0.0.1:2379", address)
	case u.User != nil || u.RawQuery != "" || u.Fragment != "" || strings.Trim(u.Path, "/") != "":
		return nil, fmt.Errorf("%q: want host and port and nothing more", address)
	}

	u.Host = net.JoinHostPort(canonical(u.Hostname()), strconv.FormatUint(port, 10))
	return u, nil
}

// canonical returns the canonical form of a host. The addresses of members are compared
// as text, and an IPv6 address can be written in many ways.
func canonical(host string) string {
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.Unmap().String()
	}
	return strings.ToLower(host)
}

// withHost returns address with a different host and port.
func withHost(address *url.URL, hostPort string) string {
	if address.Scheme == "" {
		return hostPort
	}
	return address.Scheme + "://" + hostPort
}
