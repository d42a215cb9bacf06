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
