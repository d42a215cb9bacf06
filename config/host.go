package config

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// lookupTimeout is the timeout for looking up the names of peers.
const lookupTimeout = 5 * time.Second

// host looks up addresses. Tests replace it.
type host struct {
	addresses func() (ownAddresses, error)
	lookup    func(ctx context.Context, name string) ([]netip.Addr, error)
	source    func(ctx context.Context, to string) (string, error) // returns the local address used to reach host:port

	// These are set on a restart.
	advertised string       // the host in the member's peer address
	listened   []netip.Addr // addresses on which the member last listened for other hosts
}

func thisHost() host {
	return host{addresses: interfaceAddresses, lookup: lookupHost, source: sourceAddress}
}

// ErrNoAddress means that this host lacks an address that the member needs, or cannot look it up. Unlike
// other errors in the settings, it may go away by itself: at boot, the network or the name server can be late.
var ErrNoAddress = errors.New("no address")

func addressErrorf(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrNoAddress, fmt.Errorf(format, args...))
}

// restarting returns h adjusted for a member that has run before. If the member's own name cannot be looked up,
// it resolves to the addresses at which the member last listened. These addresses must still belong to this host,
// so a data directory that was moved here from another host is not mistaken for this host's.
func (h host) restarting(advertised, listened []string) host {
	if len(advertised) == 0 {
		return h
	}
	self, err := ParseAddress(advertised[0])
	if err != nil {
		return h
	}

	h.advertised = self.Hostname()
	for _, address := range listened {
		u, err := ParseAddress(address)
		if err != nil {
			continue
		}
		if ip, err := netip.ParseAddr(u.Hostname()); err == nil && !ip.IsLoopback() && !ip.IsUnspecified() {
			h.listened = append(h.listened, ip)
		}
	}
	return h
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

// lookupResult is the result of looking up a host.
type lookupResult struct {
	ips []netip.Addr
	err error
}

// lookupAll looks up all peers at the same time.
func (h host) lookupAll(ctx context.Context, peers peerList) []lookupResult {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	all := make([]lookupResult, len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		wg.Go(func() { all[i] = h.resolve(ctx, p.host) })
	}
	wg.Wait()
	return all
}

func (h host) resolve(ctx context.Context, name string) lookupResult {
	if ip, err := netip.ParseAddr(name); err == nil {
		return lookupResult{ips: []netip.Addr{ip.Unmap()}}
	}
	ips, err := h.lookup(ctx, name)
	if err != nil && name == h.advertised && len(h.listened) > 0 {
		return lookupResult{ips: h.listened}
	}
	return lookupResult{ips: ips, err: err}
}

// listenAdvice is the end of listenAddress's errors.
const listenAdvice = "pass --listen-peer and --listen-client, with 0.0.0.0:PORT for all interfaces"

// listenAddress returns the address at which a member listens for the given host name. secure says whether
// its ports use TLS.
func (h host) listenAddress(ctx context.Context, name string, secure bool) (string, error) {
	if name == "localhost" {
		return name, nil
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	own, err := h.addresses()
	if err != nil {
		return "", addressErrorf("list the addresses of this host: %w", err)
	}

	at := h.resolve(ctx, name)
	if at.err != nil {
		return "", addressErrorf("find out where to listen: %w; %s", at.err, listenAdvice)
	}
	return pickOwn(name, at.ips, own, secure)
}

// pickOwn returns the first of a name's addresses that belongs to this host.
//
// Many systems map their own name to a loopback address, such as Debian's 127.0.1.1, which hides the address that the
// other hosts use. A guess from the routes could be wrong on a host with several networks, and would not serve the
// clients on this host, so a member with TLS listens on all interfaces. Without TLS, that could hand the cluster to a
// public network, so the operator has to ask for it.
func pickOwn(name string, ips []netip.Addr, own ownAddresses, secure bool) (string, error) {
	_, notIP := netip.ParseAddr(name)
	loopback := false
	for _, ip := range ips {
		if own.has(ip) && (!ip.IsLoopback() || notIP == nil) {
			return ip.String(), nil
		}
		loopback = loopback || ip.IsLoopback()
	}

	if loopback && secure {
		return netip.IPv4Unspecified().String(), nil // includes IPv6
	}
	if loopback {
		return "", addressErrorf("%s is a loopback address on this host, where the other members cannot reach it; "+
			"give it this host's real address in /etc/hosts, or %s", name, listenAdvice)
	}
	return "", addressErrorf("%s is not an address of this host; %s", name, listenAdvice)
}

// sourceFor returns the address from which this host reaches another one.
func (h host) sourceFor(ctx context.Context, address string) (string, error) {
	u, err := ParseAddress(address)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	return h.source(ctx, u.Host)
}

// sourceAddress returns the local address used to reach another one. It sends nothing:
// connecting a UDP socket only selects a route.
func sourceAddress(ctx context.Context, to string) (string, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "udp", to)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	host, _, err := net.SplitHostPort(conn.LocalAddr().String())
	return host, err
}
