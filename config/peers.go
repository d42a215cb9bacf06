package config

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// peer is one member in the list of peers. By default, its name is its host and port, and
// therefore the same on every host. If a member has another name, only its own list
// contains it; the others learn it from the cluster, because etcd identifies members by
// their addresses.
type peer struct {
	name       string
	host, port string
	address    string // host and port, after the scheme, if one was given
}

type peerList []peer

func parsePeers(addresses []string) (peerList, error) {
	var list peerList
	for _, address := range addresses {
		u, err := ParseAddress(address)
		if err != nil {
			return nil, err
		}
		p := peer{host: u.Hostname(), port: u.Port(), name: u.Host, address: at(u, u.Host)}
		if slices.Contains(list.names(), p.name) {
			return nil, fmt.Errorf("%s is listed twice", p.name)
		}
		list = append(list, p)
	}
	return list, nil
}

func (l peerList) names() []string {
	var names []string
	for _, p := range l {
		names = append(names, p.name)
	}
	return names
}

// initialCluster returns the peers for cluster.Config.
func (l peerList) initialCluster() map[string][]string {
	members := map[string][]string{}
	for _, p := range l {
		members[p.name] = []string{p.address}
	}
	return members
}

// token returns a cluster token for this list of peers, so that members with different
// lists do not talk to each other.
func (l peerList) token() string {
	names := l.names()
	slices.Sort(names)
	sum := sha256.Sum256([]byte(strings.Join(names, "\n")))
	return "fencelock-" + hex.EncodeToString(sum[:])
}

// locate returns the index of this member in the list of peers: by its name, else by its
// configured addresses, else by the addresses of this host.
func (l peerList) locate(ctx context.Context, s Server, here host) (int, error) {
	if s.Name != "" {
		if i := l.named(s.Name); i >= 0 {
			return i, nil
		}
		if i := l.at(slices.Concat(s.AdvertisePeer, s.ListenPeer)); i >= 0 {
			return i, nil
		}
	}
	mine, unknown, err := l.mine(ctx, here)
	switch {
	case err != nil:
		return 0, err
	case len(mine) == 1:
		return slices.Index(l, mine[0]), nil
	case len(mine) > 1:
		return 0, fmt.Errorf("%s are all addresses of this host; pass --name with this member's address", strings.Join(mine.names(), ", "))
	case unknown != nil:
		return 0, fmt.Errorf("none of %s is known to be an address of this host; pass --name with this member's address (%w)", strings.Join(l.names(), ", "), unknown)
	}
	return 0, fmt.Errorf("none of %s is an address of this host; pass --name with this member's address", strings.Join(l.names(), ", "))
}

// named returns the index of the peer with this name, or with this host if only one has
// it, or -1.
func (l peerList) named(name string) int {
	byHost, hosts, address := -1, 0, ""
	if u, err := ParseAddress(name); err == nil {
		address = u.Host
	}
	for i, p := range l {
		switch {
		case p.name == address:
			return i
		case p.host == canonical(name):
			byHost, hosts = i, hosts+1
		}
	}
	if hosts != 1 {
		return -1
	}
	return byHost
}

// at returns the index of the peer with one of these addresses, or -1.
func (l peerList) at(addresses []string) int {
	for _, address := range addresses {
		u, err := ParseAddress(address)
		if err != nil {
			continue // addresses were checked by Load
		}
		if i := slices.Index(l.names(), u.Host); i >= 0 {
			return i
		}
	}
	return -1
}

// mine returns the peers with an address of this host. unknown says why another peer could
// not be looked up.
func (l peerList) mine(ctx context.Context, here host) (mine peerList, unknown, err error) {
	own, err := here.addresses()
	if err != nil {
		return nil, nil, fmt.Errorf("list the addresses of this host: %w", err)
	}
	for i, found := range here.lookupAll(ctx, l) {
		unknown = cmp.Or(unknown, found.err)
		if slices.ContainsFunc(found.ips, own.has) {
			mine = append(mine, l[i])
		}
	}
	return mine, unknown, nil
}

// lookupTime is the timeout for looking up the names of peers.
const lookupTime = 5 * time.Second

// host looks up addresses. Tests replace it.
type host struct {
	addresses func() (ownAddresses, error)
	lookup    func(ctx context.Context, name string) ([]netip.Addr, error)
	source    func(ctx context.Context, to string) (string, error) // returns the local address used to reach host:port
}

func thisHost() host {
	return host{addresses: interfaceAddresses, lookup: lookupHost, source: sourceAddress}
}

// ownAddresses are the addresses of a host's interfaces.
type ownAddresses []netip.Addr

// has reports whether ip is one of the addresses, or a loopback address.
func (a ownAddresses) has(ip netip.Addr) bool { return ip.IsLoopback() || slices.Contains(a, ip) }

func interfaceAddresses() (ownAddresses, error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, err
	}
	var own ownAddresses
	for _, entry := range list {
		if network, ok := entry.(*net.IPNet); ok {
			if ip, ok := netip.AddrFromSlice(network.IP); ok {
				own = append(own, ip.Unmap())
			}
		}
	}
	return own, nil
}

func lookupHost(ctx context.Context, name string) ([]netip.Addr, error) {
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	for i := range ips {
		ips[i] = ips[i].Unmap()
	}
	return ips, err
}

// found is the result of looking up a host.
type found struct {
	ips []netip.Addr
	err error
}

// lookupAll looks up all peers at the same time.
func (h host) lookupAll(ctx context.Context, peers peerList) []found {
	ctx, cancel := context.WithTimeout(ctx, lookupTime)
	defer cancel()
	all := make([]found, len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		wg.Go(func() { all[i] = h.find(ctx, p.host) })
	}
	wg.Wait()
	return all
}

func (h host) find(ctx context.Context, name string) found {
	if ip, err := netip.ParseAddr(name); err == nil {
		return found{ips: []netip.Addr{ip.Unmap()}}
	}
	ips, err := h.lookup(ctx, name)
	return found{ips: ips, err: err}
}

// listenAdvice is the end of listenAddress's errors.
const listenAdvice = "pass --listen-peer and --listen-client, with 0.0.0.0:PORT for all interfaces"

// listenAddress returns the address of this host that a name resolves to.
func (h host) listenAddress(ctx context.Context, name string) (string, error) {
	if name == "localhost" {
		return name, nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTime)
	defer cancel()
	own, err := h.addresses()
	if err != nil {
		return "", fmt.Errorf("list the addresses of this host: %w", err)
	}
	at := h.find(ctx, name)
	if at.err != nil {
		return "", fmt.Errorf("find out where to listen: %w; %s", at.err, listenAdvice)
	}
	return choose(name, at.ips, own)
}

// choose returns the first of a name's addresses that belongs to this host. A name must not
// resolve to a loopback address, as Debian's 127.0.1.1: other hosts cannot reach it.
func choose(name string, ips []netip.Addr, own ownAddresses) (string, error) {
	_, notIP := netip.ParseAddr(name)
	loopback := false
	for _, ip := range ips {
		if own.has(ip) && (!ip.IsLoopback() || notIP == nil) {
			return ip.String(), nil
		}
		loopback = loopback || ip.IsLoopback()
	}
	if loopback {
		return "", fmt.Errorf("%s is a loopback address on this host, where the other members cannot reach it; %s", name, listenAdvice)
	}
	return "", fmt.Errorf("%s is not an address of this host; %s", name, listenAdvice)
}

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
	case u.Hostname() == "" || err != nil || port == 0:
		return nil, fmt.Errorf("%q: want a host and a port, as in 10.0.0.1:2379", address)
	case u.User != nil || u.RawQuery != "" || u.Fragment != "" || strings.Trim(u.Path, "/") != "":
		return nil, fmt.Errorf("%q: want host and port and nothing more", address)
	}
	u.Host = net.JoinHostPort(canonical(u.Hostname()), strconv.FormatUint(port, 10))
	return u, nil
}

// at returns address with a different host and port.
func at(address *url.URL, hostPort string) string {
	if address.Scheme == "" {
		return hostPort
	}
	return address.Scheme + "://" + hostPort
}

// canonical returns the canonical form of a host. The addresses of members are compared
// as text, and an IPv6 address can be written in many ways.
func canonical(host string) string {
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.Unmap().String()
	}
	return strings.ToLower(host)
}
