package config

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/secure/certs"
)

// peer is one member in the list of peers. By default, its name is its host and port, and
// therefore the same on every host. If a member has another name, only its own list
// contains it; the others learn it from the cluster, because etcd identifies members by
// their addresses.
type peer struct {
	name       string
	host, port string
	address    string // host:port, preceded by the scheme if one was given
}

type peerList []peer

func parsePeers(addresses []string) (peerList, error) {
	var list peerList
	for _, address := range addresses {
		u, err := ParseAddress(address)
		if err != nil {
			return nil, err
		}
		p := peer{host: u.Hostname(), port: u.Port(), name: u.Host, address: withHost(u, u.Host)}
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
		if i := l.indexByName(s.Name); i >= 0 {
			return i, nil
		}
		if i := l.indexByAddress(slices.Concat(s.AdvertisePeer, s.ListenPeer)); i >= 0 {
			return i, nil
		}
	}

	const advice = "pass --name with this member's address"
	all := strings.Join(l.names(), ", ")
	local, lookupErr, err := l.local(ctx, here)
	switch {
	case err != nil:
		return 0, err
	case len(local) == 1:
		return slices.Index(l, local[0]), nil
	case len(local) > 1:
		return 0, fmt.Errorf("%s are all addresses of this host; %s", strings.Join(local.names(), ", "), advice)
	case lookupErr != nil:
		return 0, addressErrorf("none of %s is known to be an address of this host; %s (%w)", all, advice, lookupErr)
	}
	return 0, addressErrorf("none of %s is an address of this host; %s", all, advice)
}

// indexByName returns the index of the peer whose address is name, or else of the only peer
// whose host is name, or -1.
func (l peerList) indexByName(name string) int {
	if i := l.indexByAddress([]string{name}); i >= 0 {
		return i
	}
	onHost := func(p peer) bool { return p.host == canonical(name) }
	i := slices.IndexFunc(l, onHost)
	if slices.ContainsFunc(l[i+1:], onHost) {
		return -1
	}
	return i
}

// local returns the peers with an address of this host. lookupErr says why another peer could
// not be looked up.
func (l peerList) local(ctx context.Context, here host) (local peerList, lookupErr, err error) {
	own, err := here.addresses()
	if err != nil {
		return nil, nil, addressErrorf("list the addresses of this host: %w", err)
	}
	for i, found := range here.lookupAll(ctx, l) {
		lookupErr = cmp.Or(lookupErr, found.err)
		if slices.ContainsFunc(found.ips, own.has) {
			local = append(local, l[i])
		}
	}
	return local, lookupErr, nil
}

// indexByAddress returns the index of the peer with one of these addresses, or -1.
func (l peerList) indexByAddress(addresses []string) int {
	for _, address := range addresses {
		u, err := ParseAddress(address)
		if err != nil {
			continue // a name need not be an address
		}
		if i := slices.Index(l.names(), u.Host); i >= 0 {
			return i
		}
	}
	return -1
}

// withPeers completes cfg from the list of peers.
func (s Server) withPeers(ctx context.Context, cfg cluster.Config, here host) (cluster.Config, error) {
	peers, err := parsePeers(s.Peers)
	if err != nil {
		return cluster.Config{}, fmt.Errorf("peers: %w", err)
	}
	i, err := peers.locate(ctx, s, here)
	if err != nil {
		return cluster.Config{}, fmt.Errorf("peers: %w", err)
	}

	cfg.ClusterToken = peers.token()
	peers[i].name = cmp.Or(s.Name, peers[i].name)
	cfg.Name = peers[i].name
	cfg.InitialCluster = peers.initialCluster()
	return s.withAddresses(ctx, cfg, peers[i], here)
}

// PeerHosts returns the hosts of Peers, without ports and duplicates.
func (s Server) PeerHosts() ([]string, error) {
	peers, err := parsePeers(s.Peers)
	if err != nil {
		return nil, fmt.Errorf("peers: %w", err)
	}

	var hosts []string
	for _, p := range peers {
		if !slices.Contains(hosts, p.host) {
			hosts = append(hosts, p.host)
		}
	}
	return hosts, nil
}

// clientPort is the default port for clients, as in etcd.
const clientPort = "2379"

// withAddresses derives missing addresses in cfg from the member's own entry in the list
// of peers.
func (s Server) withAddresses(ctx context.Context, cfg cluster.Config, self peer, here host) (cluster.Config, error) {
	if len(cfg.ListenPeer) == 0 || len(cfg.ListenClient) == 0 {
		ip, err := here.listenAddress(ctx, self.host, s.usesTLS())
		if err != nil {
			return cluster.Config{}, fmt.Errorf("peers: %w", err)
		}
		if len(cfg.ListenPeer) == 0 {
			cfg.ListenPeer = []string{net.JoinHostPort(ip, self.port)}
		}
		if len(cfg.ListenClient) == 0 {
			cfg = listenForClients(cfg, self, ip)
		}
	}

	if len(cfg.AdvertiseClient) == 0 {
		cfg.AdvertiseClient = advertised(cfg.ListenClient, self.host)
	}
	return cfg, nil
}

// listenForClients makes the member listen on ip, for other hosts, and on 127.0.0.1, for
// commands on this host.
func listenForClients(cfg cluster.Config, self peer, ip string) cluster.Config {
	cfg.ListenClient = []string{net.JoinHostPort(ip, clientPort)}
	if len(cfg.AdvertiseClient) == 0 {
		cfg.AdvertiseClient = []string{net.JoinHostPort(self.host, clientPort)}
	}
	if at, err := netip.ParseAddr(ip); err == nil && !at.IsLoopback() && !at.IsUnspecified() {
		cfg.ListenClient = append(cfg.ListenClient, net.JoinHostPort("127.0.0.1", clientPort))
	}
	return cfg
}

// advertised replaces wildcard addresses, which other hosts cannot connect to, with the host's name.
func advertised(listen []string, name string) []string {
	var list []string
	for _, address := range listen {
		u, err := ParseAddress(address)
		if err != nil {
			return listen // addresses were checked by Load
		}
		if ip, err := netip.ParseAddr(u.Hostname()); err == nil && ip.IsUnspecified() {
			address = withHost(u, net.JoinHostPort(name, u.Port()))
		}
		list = append(list, address)
	}
	return list
}

// peerPort is the default port for peers, as in etcd.
const peerPort = "2380"

// withJoin completes cfg for a member that joins a cluster. It sets a peer address that the others
// can connect to, and a name, which defaults to that address. The address defaults to the host of its
// certificate in TLSDir, or else to the local address from which this host reached the cluster when it joined.
func (s Server) withJoin(ctx context.Context, cfg cluster.Config, here host) (cluster.Config, error) {
	switch {
	case len(s.Peers) > 0:
		return cluster.Config{}, errors.New("--join and --peers are mutually exclusive: one joins a cluster, the other creates one")
	case s.TokenFloor != 0:
		return cluster.Config{}, errors.New("--token-floor is for a new cluster, and --join joins a running one; omit one of the two flags")
	}

	address, err := s.ownPeerAddress(ctx, here)
	if err != nil {
		return cluster.Config{}, fmt.Errorf("join: %w", err)
	}
	self, err := parsePeers([]string{address})
	if err != nil {
		return cluster.Config{}, fmt.Errorf("join: %w", err)
	}

	cfg.Name = cmp.Or(s.Name, self[0].name)
	if len(cfg.AdvertisePeer) == 0 {
		cfg.AdvertisePeer = []string{address}
	}
	return s.withAddresses(ctx, cfg, self[0], here)
}

func (s Server) ownPeerAddress(ctx context.Context, here host) (string, error) {
	if len(s.AdvertisePeer) > 0 {
		return s.AdvertisePeer[0], nil
	}

	port := peerPort
	if len(s.ListenPeer) > 0 {
		u, err := ParseAddress(s.ListenPeer[0])
		if err != nil {
			return "", err
		}
		if ip, err := netip.ParseAddr(u.Hostname()); err != nil || !ip.IsUnspecified() {
			return s.ListenPeer[0], nil
		}
		port = u.Port()
	}

	if here.advertised != "" { // the member named in Join may be long gone
		_, err := here.listenAddress(ctx, here.advertised, s.usesTLS())
		return net.JoinHostPort(here.advertised, port), err
	}
	if name := s.certifiedHost(ctx, here); name != "" {
		return net.JoinHostPort(name, port), nil
	}

	ip, err := here.sourceFor(ctx, s.Join[0])
	if err != nil {
		return "", addressErrorf("find this host's address: %w; pass --advertise-peer", err)
	}
	return net.JoinHostPort(ip, port), nil
}

// certifiedHost returns the name or address of this host for which TLSDir has a member's certificate. It returns "" unless
// there is exactly one. A directory that cannot be read, or a certificate that does not fit, is reported later in the start.
func (s Server) certifiedHost(ctx context.Context, here host) string {
	if s.TLSDir == "" || s.PeerTLS.CertFile != "" {
		return ""
	}
	hosts, err := certs.MemberHosts(s.TLSDir)
	if err != nil {
		return ""
	}

	var certified peerList
	for _, name := range hosts {
		certified = append(certified, peer{host: name})
	}
	local, _, err := certified.local(ctx, here)
	if err != nil || len(local) != 1 {
		return ""
	}
	return local[0].host
}
