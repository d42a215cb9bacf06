// Package address parses and checks the addresses of a member.
package address

import (
	"errors"
	"fmt"
	"iter"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/internal/secure/trust"
)

// parse parses a host:port or URL. The scheme must match secure, which says
// whether this side has a certificate: otherwise etcd would serve http despite the
// certificate, and only log a warning.
func parse(address string, secure bool) (url.URL, error) {
	scheme := "http"
	if secure {
		scheme = "https"
	}
	raw := address
	if !strings.Contains(raw, "://") {
		raw = scheme + "://" + raw
	}

	u, err := url.Parse(raw)
	if err != nil {
		return url.URL{}, fmt.Errorf("address %q: %w", address, err)
	}

	switch {
	case u.Scheme == "http" && secure:
		return url.URL{}, fmt.Errorf("address %q: http, but a certificate is configured", address)
	case u.Scheme == "https" && !secure:
		return url.URL{}, fmt.Errorf("address %q: https, but no certificate is configured", address)
	case u.Scheme != scheme:
		return url.URL{}, fmt.Errorf("address %q: the scheme must be http or https", address)
	case u.Hostname() == "" || u.Port() == "" || u.Port() == "0":
		return url.URL{}, fmt.Errorf("address %q: must have a host and a port", address)
	case u.User != nil || u.RawQuery != "" || u.Fragment != "" || strings.Trim(u.Path, "/") != "":
		return url.URL{}, fmt.Errorf("address %q: must contain only scheme, host and port", address)
	}
	return url.URL{Scheme: u.Scheme, Host: canonical(u.Hostname(), u.Port())}, nil
}

// canonical returns a host and port in their canonical form. Members are identified by
// their addresses, which etcd compares byte by byte, and an IPv6 address can be written
// in many ways.
func canonical(host, port string) string {
	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
	}
	return net.JoinHostPort(host, port)
}

// Parse parses a list of addresses. Its errors begin with setting.
func Parse(setting string, addresses []string, secure bool) ([]url.URL, error) {
	urls := make([]url.URL, len(addresses))
	for i, a := range addresses {
		u, err := parse(a, secure)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", setting, err)
		}
		urls[i] = u
	}
	return urls, nil
}

// Set holds all the addresses in a member's configuration.
type Set struct {
	ListenClient, ListenPeer       []url.URL
	AdvertiseClient, AdvertisePeer []url.URL
	ListenHTTP                     []url.URL            // not opened by package cluster, and so not checked
	Peers                          map[string][]url.URL // peer URLs of all members, keyed by name
}

// InitialCluster formats the peers as etcd reads them, "a=http://…,b=http://…".
func (a Set) InitialCluster() string {
	var list []string
	for name, urls := range a.Peers {
		for _, u := range urls {
			list = append(list, name+"="+u.String())
		}
	}

	slices.Sort(list)
	return strings.Join(list, ",")
}

// Check returns an error if the member with this name cannot run at these addresses.
func (a Set) Check(name string) error {
	return errors.Join(
		checkListen("listen client", a.ListenClient),
		checkListen("listen peer", a.ListenPeer),
		checkAdvertise("advertise client", a.AdvertiseClient),
		checkAdvertise("advertise peer", a.AdvertisePeer),
		a.checkInitialCluster(name),
	)
}

func checkListen(setting string, urls []url.URL) error {
	for _, u := range urls {
		if u.Hostname() != "localhost" && net.ParseIP(u.Hostname()) == nil {
			return fmt.Errorf("%s: %q: must be an IP address of this host, or localhost", setting, u.Host)
		}
	}
	return nil
}

func checkAdvertise(setting string, urls []url.URL) error {
	for _, u := range urls {
		if ip := net.ParseIP(u.Hostname()); ip != nil && ip.IsUnspecified() {
			return fmt.Errorf("%s: %q: no other host can connect to it; use an address of this host that the others can reach",
				setting, u.Host)
		}
	}
	return nil
}

// checkInitialCluster checks that the member is in the list, with the addresses that it
// advertises. etcd derives the IDs of members and clusters from these addresses; if they
// differed, it would look up their host names for up to 30 s.
func (a Set) checkInitialCluster(name string) error {
	own, ok := a.Peers[name]
	if !ok {
		return fmt.Errorf("initial cluster: no member %q in it", name)
	}
	if got, want := Sorted(a.AdvertisePeer), Sorted(own); !slices.Equal(got, want) {
		return fmt.Errorf("initial cluster: member %q is at %v there, but advertises %v", name, want, got)
	}
	return checkDistinct(a.Peers)
}

func checkDistinct(peers map[string][]url.URL) error {
	seen := map[string]string{}
	for name, urls := range peers {
		if len(urls) == 0 {
			return fmt.Errorf("initial cluster: member %q has no address", name)
		}
		for _, s := range Sorted(urls) {
			if other, ok := seen[s]; ok {
				return fmt.Errorf("initial cluster: %s is given for %q and for %q", s, other, name)
			}
			seen[s] = name
		}
	}
	return nil
}

// Sorted returns the URLs as sorted strings.
func Sorted(urls []url.URL) []string {
	list := Strings(urls)
	slices.Sort(list)
	return list
}

// Strings returns the URLs as strings.
func Strings(urls []url.URL) []string {
	list := make([]string, len(urls))
	for i, u := range urls {
		list[i] = u.String()
	}
	return list
}

// BeyondLoopback returns the URLs that other hosts can reach.
func BeyondLoopback(urls []url.URL) []string {
	var list []string
	for _, u := range urls {
		ip := net.ParseIP(u.Hostname())
		if u.Hostname() != "localhost" && (ip == nil || !ip.IsLoopback()) {
			list = append(list, u.String())
		}
	}
	return list
}

// OnlyPeerHosts refuses a request whose Host header matches none of this member's peer URLs, because it may
// come from a web page. The URLs can change, so own is called for each request.
//
// It stops at the first match, because later URLs may have to wait for the disk.
func OnlyPeerHosts(own iter.Seq[string], next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for text := range own {
			if u, err := url.Parse(text); err == nil && trust.HostAllowed(r, []string{u.Hostname()}) {
				next.ServeHTTP(w, r)
				return
			}
		}
		http.Error(w, "unknown host: use the address that this member advertises to its peers", http.StatusMisdirectedRequest)
	})
}
