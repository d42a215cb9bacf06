package cluster

import (
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/address"
)

// Only a new, empty cluster is refused for being open to the network, because nobody depends on it yet. A member
// of any other cluster starts, and logs a warning. The metrics port is left out: it serves no locks or records.

// exposure says what this member would leave open to other hosts if it founded a cluster, and how to close it.
// It returns "" if nothing would be open, or if Config.Insecure allows it.
func (m *Member) exposure() string {
	if m.cfg.Insecure {
		return ""
	}
	if plain := m.addressesWithoutTLS(); len(plain) > 0 {
		return "anyone who can reach " + strings.Join(plain, " or ") + " would have full access; " +
			`for TLS and users, run "fencelock cert create", and pass --tls-dir and --auth-admins root`
	}

	// Users do not apply to the peer port, where only the members' own certificates are accepted.
	clients := strings.Join(m.clientAddressesBeyondLoopback(), " or ")
	switch {
	case clients == "":
		return ""
	case !m.cfg.acceptsCertificatesOrJWTs(): // requireAuth would fail too, but only after the cluster has been founded
		return "TLS alone does not restrict who can use " + clients + ", and no administrator has a password yet; " +
			"pass --client-cert-auth with --client-cacert, or --jwt-issuers, and also --auth-admins"
	case len(m.cfg.Admins) == 0:
		return "TLS alone gives full access to every client that " + clients + " accepts; for users, pass --auth-admins root"
	}
	return ""
}

// clientAddressesBeyondLoopback returns the addresses at which other hosts can reach the client port or the HTTP API.
func (m *Member) clientAddressesBeyondLoopback() []string {
	return address.BeyondLoopback(slices.Concat(m.addrs.ListenClient, m.addrs.ListenHTTP))
}

// addressesWithoutTLS returns the addresses that other hosts can reach, and that have no TLS.
func (m *Member) addressesWithoutTLS() (plain []string) {
	if !m.cfg.ClientTLS.files().Enabled() {
		plain = m.clientAddressesBeyondLoopback()
	}
	if !m.cfg.PeerTLS.files().Enabled() {
		plain = append(plain, address.BeyondLoopback(m.addrs.ListenPeer)...)
	}
	return plain
}

func (m *Member) warnIfNoTLS() {
	if plain := m.addressesWithoutTLS(); len(plain) > 0 {
		m.log.Warn("NO TLS: anyone who can reach these addresses can read, break and forge any lock", zap.Strings("listen", plain))
	}
}
