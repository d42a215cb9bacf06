package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/fencelock/fencelock/cluster"
)

// Member returns the configuration for cluster.Start, without a Logger. If there are
// Peers, it finds out which of them this host is, unless Name or an address says so. That
// may take a few seconds.
func (s Server) Member(ctx context.Context) (cluster.Config, error) {
	return s.member(ctx, thisHost())
}

func (s Server) member(ctx context.Context, here host) (cluster.Config, error) {
	if err := s.check(); err != nil {
		return cluster.Config{}, err
	}
	cfg := cluster.Config{
		Name:            s.Name,
		DataDir:         s.DataDir,
		ListenClient:    s.ListenClient,
		ListenPeer:      s.ListenPeer,
		AdvertiseClient: s.AdvertiseClient,
		AdvertisePeer:   s.AdvertisePeer,
		TokenFloor:      s.TokenFloor,
		Heartbeat:       s.Heartbeat,
		Election:        s.Election,
		Quota:           s.Quota,
		Retention:       s.Retention,
		Defrag:          cluster.Defrag{Every: s.Defrag},
		StartTimeout:    s.StartTimeout,
		ClientTLS:       s.ClientTLS.member(),
		PeerTLS:         s.PeerTLS.member(),
		Tokens:          s.Tokens.member(),
	}
	cfg.ListenMetrics, cfg.MetricsOptional = s.metrics()
	if len(s.Join) > 0 {
		return s.joining(ctx, cfg, here)
	}
	if len(s.Peers) == 0 {
		return cfg, nil
	}
	return s.amongPeers(ctx, cfg, here)
}

// metrics returns the address for health and metrics, or "" for none. The default address
// is optional: if the port is taken, the member runs without it, because several members
// on a host have the same default.
func (s Server) metrics() (address string, optional bool) {
	switch s.ListenMetrics {
	case "":
		return defaultMetrics, true
	case off:
		return "", false
	}
	return s.ListenMetrics, false
}

// defaultMetrics follows the ports for clients and peers.
const defaultMetrics = "127.0.0.1:2381"

// HTTP returns the address of the HTTP API, or "" for none, and whether it is optional,
// like metrics.
func (s Server) HTTP() (address string, optional bool) {
	switch s.ListenHTTP {
	case "":
		return DefaultHTTP, true
	case off:
		return "", false
	}
	return s.ListenHTTP, false
}

// DefaultHTTP is the default address of the HTTP API.
const DefaultHTTP = "127.0.0.1:2382"

// amongPeers completes cfg from the list of peers.
func (s Server) amongPeers(ctx context.Context, cfg cluster.Config, here host) (cluster.Config, error) {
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
	cfg.Name, cfg.InitialCluster = peers[i].name, peers.initialCluster()
	return withAddresses(ctx, cfg, peers[i], here)
}

// check returns an error with the names of the flags if settings contradict each other.
// cluster.Start checks them again.
func (s Server) check() error {
	if s.Election < 5*s.Heartbeat {
		return fmt.Errorf("--election %v: want at least 5 heartbeats, which are %v", s.Election, 5*s.Heartbeat)
	}
	return errors.Join(s.ClientTLS.check("client"), s.PeerTLS.check("peer"), s.Tokens.check())
}

func (t ServerTLS) check(side string) error {
	switch {
	case (t.Cert == "") != (t.Key == ""):
		return fmt.Errorf("--%s-cert and --%s-key must be given together", side, side)
	case t.CACert != "" && t.Cert == "":
		return fmt.Errorf("--%s-cacert without --%s-cert has no effect", side, side)
	case t.CertAuth && t.CACert == "":
		return fmt.Errorf("--%s-cert-auth needs --%s-cacert, to verify certificates with", side, side)
	case side == "peer" && t.Cert != "" && t.CACert == "":
		return errors.New("--peer-cert needs --peer-cacert: without it, anyone would be accepted as a member")
	}
	return nil
}

func (t ServerTLS) member() cluster.TLS {
	return cluster.TLS{CertFile: t.Cert, KeyFile: t.Key, CAFile: t.CACert, ClientCertAuth: t.CertAuth}
}

func (t ServerTokens) check() error {
	switch {
	case t.Key == "" && t.PubKey != "":
		return errors.New("--auth-jwt-pub-key without --auth-jwt-key: a member needs the private key to sign logins")
	case t.Key != "" && t.TTL%time.Second != 0:
		return fmt.Errorf("--auth-jwt-ttl %v: want whole seconds", t.TTL)
	}
	return nil
}

// member returns the settings for package cluster. Without a key, there must be no TTL.
func (t ServerTokens) member() cluster.Tokens {
	if t.Key == "" {
		return cluster.Tokens{}
	}
	return cluster.Tokens{KeyFile: t.Key, PublicKeyFile: t.PubKey, TTL: t.TTL}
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
func withAddresses(ctx context.Context, cfg cluster.Config, me peer, here host) (cluster.Config, error) {
	if len(cfg.ListenPeer) == 0 || len(cfg.ListenClient) == 0 {
		ip, err := here.listenAddress(ctx, me.host)
		if err != nil {
			return cluster.Config{}, fmt.Errorf("peers: %w", err)
		}
		if len(cfg.ListenPeer) == 0 {
			cfg.ListenPeer = []string{net.JoinHostPort(ip, me.port)}
		}
		if len(cfg.ListenClient) == 0 {
			cfg = listenForClients(cfg, me, ip)
		}
	}
	if len(cfg.AdvertiseClient) == 0 {
		cfg.AdvertiseClient = reachable(cfg.ListenClient, me.host)
	}
	return cfg, nil
}

// listenForClients makes the member listen on ip, for other hosts, and on 127.0.0.1, for
// commands on this host.
func listenForClients(cfg cluster.Config, me peer, ip string) cluster.Config {
	cfg.ListenClient = []string{net.JoinHostPort(ip, clientPort)}
	if len(cfg.AdvertiseClient) == 0 {
		cfg.AdvertiseClient = []string{net.JoinHostPort(me.host, clientPort)}
	}
	if at, err := netip.ParseAddr(ip); err == nil && !at.IsLoopback() {
		cfg.ListenClient = append(cfg.ListenClient, net.JoinHostPort("127.0.0.1", clientPort))
	}
	return cfg
}

// reachable replaces addresses for all interfaces, to which other hosts cannot connect,
// with the host's name.
func reachable(listen []string, name string) []string {
	var list []string
	for _, address := range listen {
		u, err := ParseAddress(address)
		if err != nil {
			return listen // addresses were checked by Load
		}
		if ip, err := netip.ParseAddr(u.Hostname()); err == nil && ip.IsUnspecified() {
			address = at(u, net.JoinHostPort(name, u.Port()))
		}
		list = append(list, address)
	}
	return list
}

// peerPort is the default port for peers, as in etcd.
const peerPort = "2380"

// These are the errors for flags that cannot be combined with --join.
var (
	errJoinPeers = errors.New("--join and --peers are mutually exclusive: --peers creates a cluster, --join joins a running one; pass one of them")
	errJoinFloor = errors.New("--token-floor is for a new cluster, and --join joins a running one; leave one of them out")
)

// joining completes cfg for a member that joins a cluster: with an address that the others
// can connect to, and a name, by default that address. Unless it is set, the address is the
// one from which this host reaches the cluster.
func (s Server) joining(ctx context.Context, cfg cluster.Config, here host) (cluster.Config, error) {
	switch {
	case len(s.Peers) > 0:
		return cluster.Config{}, errJoinPeers
	case s.TokenFloor != 0:
		return cluster.Config{}, errJoinFloor
	}
	address, err := s.ownPeerAddress(ctx, here)
	if err != nil {
		return cluster.Config{}, fmt.Errorf("join: %w", err)
	}
	me, err := parsePeers([]string{address})
	if err != nil {
		return cluster.Config{}, fmt.Errorf("join: %w", err)
	}
	cfg.Name = cmp.Or(s.Name, me[0].name)
	if len(cfg.AdvertisePeer) == 0 {
		cfg.AdvertisePeer = []string{address}
	}
	return withAddresses(ctx, cfg, me[0], here)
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
	ip, err := here.sourceFor(ctx, s.Join[0])
	if err != nil {
		return "", fmt.Errorf("find this host's address: %w; pass --advertise-peer", err)
	}
	return net.JoinHostPort(ip, port), nil
}

// sourceFor returns the address from which this host reaches another one.
func (h host) sourceFor(ctx context.Context, address string) (string, error) {
	u, err := ParseAddress(address)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTime)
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

// HealthAddress returns the host:port at which commands on the same host can query the
// member's health, or "".
func (s Server) HealthAddress() string {
	address, _ := s.metrics()
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return address // addresses were checked by Load
	}
	ip, err := netip.ParseAddr(host)
	switch {
	case err != nil || !ip.IsUnspecified():
		return address
	case ip.Is4():
		return net.JoinHostPort("127.0.0.1", port)
	}
	return net.JoinHostPort("::1", port)
}
