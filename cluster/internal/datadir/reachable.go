package datadir

import (
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
)

// Members dial each other at the URLs in their databases, whatever their flags say. A member that can no longer be
// reached at its URL still becomes ready, because Raft's messages also travel over the connections that it opens
// itself. But two such members cannot talk to each other. A rolling restart with a wrong setting would therefore seem
// to go well, and stop the cluster at the last member. The checks in this file stop it at the first.
//
// They only compare settings. They neither dial nor look up a name, because a restart must work while the network
// does not.

// checkReachable returns an error if the other members, which dial this one at the given URLs, would not reach it
// with the settings of cfg.
func (id identity) checkReachable(cfg Config, dialed []string) error {
	dialed = slices.Sorted(slices.Values(dialed))
	advertised := cfg.Peers[cfg.Name]
	at := strings.Join(dialed, ",")

	const restore = "save a snapshot and restore it on all members, which ends every lock " +
		`(see "Adding TLS to a running cluster" in docs/operations/security.md)`
	const move = "to move it, let a new member join at the new address, and remove this one"
	switch {
	case usesTLS(advertised) && !usesTLS(dialed):
		return fmt.Errorf("the other members dial this one at %s, and a restart cannot add TLS between members; "+
			"start it as before, without --tls-dir or --peer-cert; to add TLS, %s", at, restore)
	case !usesTLS(advertised) && usesTLS(dialed):
		return fmt.Errorf("the other members dial this one at %s, and a restart cannot remove TLS between members; "+
			"start it as before, with --tls-dir or --peer-cert; to remove TLS, %s", at, restore)
	case !slices.Equal(advertised, dialed):
		return fmt.Errorf("the other members dial this one at %s, and a restart cannot move it to %s; "+
			"start it with the old address in --peers or --advertise-peer; %s", at, strings.Join(advertised, ","), move)
	}

	// Behind a proxy or NAT, a member never listens where it is dialed. So only a change for the worse is refused.
	for _, target := range dialed {
		if bestMatch(cfg.ListenPeer, target) < bestMatch(id.ListenPeer, target) {
			return fmt.Errorf("the other members dial this one at %s, but it would listen only at %s; "+
				"start it with --listen-peer %s; %s",
				target, strings.Join(cfg.ListenPeer, ","), strings.Join(id.ListenPeer, ","), move)
		}
	}
	return nil
}

func usesTLS(urls []string) bool {
	return slices.ContainsFunc(urls, func(u string) bool { return strings.HasPrefix(u, "https://") })
}

// match says how much of a dialed URL a listener matches. More is better.
type match int

const (
	matchesNothing match = iota
	matchesPort
	matchesPortAndHost
)

// bestMatch returns the best match between target and any of the listen URLs.
func bestMatch(listen []string, target string) match {
	best := matchesNothing
	dialed, err := url.Parse(target)
	if err != nil {
		return best
	}

	for _, text := range listen {
		listener, err := url.Parse(text)
		if err != nil || listener.Port() != dialed.Port() {
			continue
		}
		if mayAccept(hostIP(listener), hostIP(dialed)) {
			return matchesPortAndHost
		}
		best = matchesPort
	}
	return best
}

// mayAccept reports whether a listener may receive connections to the address dialed. That is nil for a host name,
// which may stand for any address that other hosts can reach.
func mayAccept(listener, dialed net.IP) bool {
	if dialed == nil {
		return !listener.IsLoopback()
	}
	return listener.IsUnspecified() || listener.Equal(dialed)
}

// hostIP returns the IP address in u, or nil if u has a host name other than localhost.
func hostIP(u *url.URL) net.IP {
	if u.Hostname() == "localhost" {
		return net.IPv4(127, 0, 0, 1)
	}
	return net.ParseIP(u.Hostname())
}
