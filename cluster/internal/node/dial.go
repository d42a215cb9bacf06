package node

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"github.com/fencelock/fencelock/internal/lookup"
	"github.com/fencelock/fencelock/internal/wait"
)

// A member dials a peer at its last known address if the name server fails. Otherwise a follower could forward no renewal
// to a new leader, although Raft's connections between the two still work.
//
// Raft's own transport is left as it is, because etcd has no setting for its dialer. It keeps its connections to all peers
// open, so an election needs no lookup.

const (
	// lookupInterval is how often a member looks up its peers. A follower may never dial another follower until that leads.
	lookupInterval = 5 * time.Second

	peerKeepAlive = 30 * time.Second // as in etcd's transports
)

// PeerTransport returns the shared transport for requests to the member's peers, which keeps its connections open.
func (n *Node) PeerTransport() http.RoundTripper { return n.peerTransport }

// newPeerTransport returns a transport like etcd's own, which finds its peers through addresses.
func newPeerTransport(addresses *lookup.Cache, tls transport.TLSInfo, dialTimeout time.Duration) (*http.Transport, error) {
	t, err := transport.NewTimeoutTransport(tls, dialTimeout, 0, 0)
	if err != nil {
		return nil, fmt.Errorf("peer TLS: %w", err)
	}

	dialer := &net.Dialer{Timeout: dialTimeout, KeepAlive: peerKeepAlive}
	t.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		return addresses.Dial(ctx, dialer, address)
	}
	return t, nil
}

// multiplex makes a transport with TLS send all requests to a peer over one connection, with HTTP/2.
//
// In HTTP/1, each request in flight needs a connection, and canceling it closes that. But clients duplicate their renewals at
// the followers just when the leader is late, and cancel most of the duplicates. Each would cost the leader a handshake, and
// make it later still. Without TLS, a connection costs little, and the peers speak only HTTP/1.
//
// A request that times out does not close a shared connection. So pings replace one that has gone silent, by the time that a
// poll on it fails. Until then, clients renew through other members, and a leader needs only a majority for its polls.
func multiplex(t *http.Transport, election time.Duration) {
	t.ForceAttemptHTTP2 = true
	t.MaxConnsPerHost = 1 // otherwise all requests dial until the first handshake is over
	t.HTTP2 = &http.HTTP2Config{SendPingTimeout: election, PingTimeout: (pollElections - 1) * election}
}

// NewPeerTransport is like PeerTransport, but returns a transport with connections of its own, which the caller must close.
func (n *Node) NewPeerTransport() (*http.Transport, error) {
	return newPeerTransport(n.addresses, n.Server.Cfg.PeerTLSInfo, n.Server.Cfg.PeerDialTimeout())
}

// lookUpPeers keeps the addresses of all members known, until etcd stops.
func (n *Node) lookUpPeers() {
	published := n.Server.ReadyNotify() // a new member may learn of its peers only from the log
	for {
		for _, member := range n.Server.Cluster().Members() {
			for _, peerURL := range member.PeerURLs {
				if u, err := url.Parse(peerURL); err == nil {
					n.addresses.Refresh(u.Hostname())
				}
			}
		}

		select {
		case <-published:
			published = nil
		case <-time.After(wait.UntilTick(lookupInterval)):
		case <-n.Server.StoppingNotify():
			return
		}
	}
}
