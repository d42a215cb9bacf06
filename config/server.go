package config

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/certs"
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
		History:         cluster.History{Age: s.HistoryAge, Size: s.HistorySize},
		StartTimeout:    s.StartTimeout,
		ClientTLS:       s.ClientTLS.member(),
		PeerTLS:         s.PeerTLS.member(),
		Tokens:          s.Tokens.member(),
	}
	cfg.ListenMetrics, cfg.MetricsOptional = optionalAddress(s.ListenMetrics, defaultMetrics)
	var err error
	switch {
	case len(s.Join) > 0:
		cfg, err = s.withJoin(ctx, cfg, here)
	case len(s.Peers) > 0:
		cfg, err = s.withPeers(ctx, cfg, here)
	case len(cfg.AdvertiseClient) == 0:
		cfg.AdvertiseClient = advertised(cfg.ListenClient, loopback)
	}
	if err != nil {
		return cluster.Config{}, err
	}
	return s.withTLSDir(cfg)
}

// loopback is the host of a single node that is given no other.
const loopback = "127.0.0.1"

// GatewayTLS returns the settings with which a gateway serves HTTP. They do not come from TLSDir.
func (s Server) GatewayTLS() (cluster.TLS, error) {
	return s.ClientTLS.member(), s.ClientTLS.check("client")
}

// check returns an error with the names of the flags if settings contradict each other.
// cluster.Start checks them again.
func (s Server) check() error {
	if s.Election < 5*s.Heartbeat {
		return fmt.Errorf("--election %v: want at least 5 heartbeats, which are %v", s.Election, 5*s.Heartbeat)
	}
	if s.TLSDir != "" { // it fills in what is missing; Member reads it
		files := certs.Files{CA: s.TLSDir, Cert: s.TLSDir, Key: s.TLSDir}
		s.ClientTLS, s.PeerTLS = s.ClientTLS.or(files), s.PeerTLS.or(files)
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

// HealthAddress returns the host:port at which commands on the same host can query the
// member's health, or "".
func (s Server) HealthAddress() string {
	address, _ := optionalAddress(s.ListenMetrics, defaultMetrics)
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

// These default addresses follow the ports for clients and peers.
const (
	defaultMetrics = "127.0.0.1:2381"
	DefaultHTTP    = "127.0.0.1:2382" // of the HTTP API
)

// HTTP returns the address of the HTTP API, or "" for none, and whether the member may run without it.
func (s Server) HTTP() (address string, optional bool) {
	return optionalAddress(s.ListenHTTP, DefaultHTTP)
}

// optionalAddress returns the address to listen on, or "" for none. A default address is optional:
// several members on a host have the same one, and those that find it taken run without it.
func optionalAddress(setting, def string) (address string, optional bool) {
	switch setting {
	case "":
		return def, true
	case off:
		return "", false
	}
	return setting, false
}
