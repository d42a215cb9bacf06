package config

import (
	"context"
	"net"
	"net/netip"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/secure/certs"
)

// Member returns the configuration for cluster.Start, without a Logger. If there are
// Peers, it finds out which of them this host is, unless Name or an address says so. That
// may take a few seconds, and fail with [ErrNoAddress].
func (s Server) Member(ctx context.Context) (cluster.Config, error) {
	advertised, listened, _ := cluster.StoredAddresses(s.DataDir)
	return s.member(ctx, thisHost().restarting(advertised, listened))
}

func (s Server) member(ctx context.Context, here host) (cluster.Config, error) {
	if err := s.check(); err != nil {
		return cluster.Config{}, err
	}

	cfg := s.withoutAddresses()
	cfg.ListenClient, cfg.ListenPeer = s.ListenClient, s.ListenPeer
	cfg.AdvertiseClient, cfg.AdvertisePeer = s.AdvertiseClient, s.AdvertisePeer
	cfg.ListenMetrics, cfg.MetricsOptional = optionalAddress(s.ListenMetrics, defaultMetrics)
	if address, optional := s.HTTP(); address != "" && !optional { // the default is on loopback
		cfg.ListenHTTP = []string{address}
	}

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

	if cfg, err = s.withTLSDir(cfg, peerHost(cfg)); err != nil {
		return cfg, err
	}
	// Workloads have no certificates, but root and other users still log in with theirs.
	cfg.ClientTLS.ClientCertOptional = len(cfg.Issuers) > 0 && cfg.ClientTLS.CAFile != "" && !cfg.ClientTLS.ClientCertAuth
	return cfg, nil
}

// loopback is the default host of a single member.
const loopback = "127.0.0.1"

// withoutAddresses returns the member's settings that do not depend on the host.
func (s Server) withoutAddresses() cluster.Config {
	issuers, _ := s.issuers() // check reports the error
	return cluster.Config{
		Name:         s.Name,
		DataDir:      s.DataDir,
		TokenFloor:   s.TokenFloor,
		Heartbeat:    s.Heartbeat,
		Election:     s.Election,
		Quota:        s.Quota,
		Retention:    s.Retention,
		Defrag:       cluster.Defrag{Every: s.Defrag},
		History:      cluster.History{Age: s.HistoryAge, Size: s.HistorySize},
		StartTimeout: s.StartTimeout,
		ClientTLS:    s.ClientTLS,
		PeerTLS:      s.PeerTLS,
		AuthTokens:   s.tokens(),
		Issuers:      issuers,
		Admins:       s.Admins,
		Insecure:     s.Insecure,
	}
}

// tokens returns the settings for logins. The TTL has a default, but applies only if there is a key.
func (s Server) tokens() cluster.AuthTokens {
	tokens := s.AuthTokens
	if tokens.KeyFile == "" {
		tokens.TTL = 0
	}
	return tokens
}

// check returns an error if package cluster would refuse the settings. It reads no files.
func (s Server) check() error {
	if _, err := s.issuers(); err != nil {
		return err
	}
	if s.TLSDir != "" { // Member will find the missing files there, so use placeholders for them
		files := certs.Files{CA: s.TLSDir, Cert: s.TLSDir, Key: s.TLSDir}
		s.ClientTLS, s.PeerTLS = orFiles(s.ClientTLS, files, true), orFiles(s.PeerTLS, files, true)
		if len(s.Issuers) > 0 && s.AuthTokens.KeyFile == "" {
			s.AuthTokens.KeyFile = "jwt.key"
		}
	}
	return s.withoutAddresses().Check()
}

// HealthListenAddress returns the host:port at which the member serves its health, or "".
func (s Server) HealthListenAddress() string {
	address, _ := optionalAddress(s.ListenMetrics, defaultMetrics)
	return address
}

// HealthAddress returns the host:port at which commands on the same host can query the
// member's health, or "".
func (s Server) HealthAddress() string {
	address := s.HealthListenAddress()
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
	DefaultHTTP    = "127.0.0.1:2382" // default address of the HTTP API
)

// HTTP returns the address of the HTTP API, or "" for none, and whether the member may run without it.
func (s Server) HTTP() (address string, optional bool) {
	return optionalAddress(s.ListenHTTP, DefaultHTTP)
}

// optionalAddress returns the address to listen on, or "" for none. The default address is optional,
// because all members on a host share it; a member that finds it in use runs without that listener.
func optionalAddress(setting, def string) (address string, optional bool) {
	switch setting {
	case "":
		return def, true
	case off:
		return "", false
	}
	return setting, false
}
