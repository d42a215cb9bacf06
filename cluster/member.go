package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/monitor"
	"github.com/fencelock/fencelock/fencing/keys"
)

// Member is a running member. Its methods may be called from several goroutines.
type Member struct {
	cfg    Config // with defaults
	client []string
	peer   []string
	dir    *dataDir
	fatal  *failStop
	gate   *gate
	secret string // see OnBehalf
	etcd   *embed.Etcd
	log    *zap.Logger

	peerNames   []string      // see Config.peerNames
	checkpoints *checkpointer // of leases
	confirmed   confirmation  // see confirmLeader

	space   keys.Space
	counter *monitor.Counter
	expiry  *monitor.Expiry // of the certificates
	monitor *monitor.Server // nil: none
	serving atomic.Bool     // etcd is there, and ready

	stalled   atomic.Pointer[stall] // nil: it is not; see watchStalls
	onlyVoter atomic.Bool           // as of the last probe

	errs    chan error    // buffered for the one error that watch sends
	closing chan struct{} // closed by the first Close or Kill
	watched chan struct{} // closed when watch has ended

	tasks   sync.WaitGroup // see serve, from serving to closing
	endTask context.CancelFunc

	stopOnce sync.Once
	stopErr  error
}

// Name returns the member's name.
func (m *Member) Name() string { return m.cfg.Name }

// ID returns the member's id in the cluster, as etcd's tools show it in hex.
func (m *Member) ID() uint64 { return uint64(m.etcd.Server.MemberID()) }

// DataDir returns the absolute path of the data directory.
func (m *Member) DataDir() string { return m.dir.path }

// ClientAddrs returns the URLs that clients are told to connect to.
func (m *Member) ClientAddrs() []string { return slices.Clone(m.client) }

// PeerAddrs returns the URLs that other members connect to.
func (m *Member) PeerAddrs() []string { return slices.Clone(m.peer) }

// IsLeader reports whether the member believes that it is the leader. If it is cut off,
// that may be wrong for up to an election timeout.
func (m *Member) IsLeader() bool { return m.Leader() == m.ID() }

// Leader returns the ID of the leader as far as the member knows, or 0.
func (m *Member) Leader() uint64 { return m.etcd.Server.Lead() }

// Term returns the Raft term the member is in.
func (m *Member) Term() uint64 { return m.etcd.Server.Term() }

// Revision returns the revision of the member's own data, which may lag behind
// the cluster's.
func (m *Member) Revision() int64 { return m.etcd.Server.KV().Rev() }

// Ready waits for a linearizable read through this member, which proves that it works
// with a majority of the cluster.
func (m *Member) Ready(ctx context.Context) error {
	if err := m.etcd.Server.LinearizableReadNotify(ctx); err != nil {
		return fmt.Errorf("linearizable read: %w", err)
	}
	return nil
}

// Err delivers an error if the member stops by itself, such as ErrRemoved. The caller
// still has to call Close, which closes the channel.
func (m *Member) Err() <-chan error { return m.errs }

// watch waits for the member to stop by itself, or to be stopped.
func (m *Member) watch() {
	defer close(m.watched)
	defer close(m.errs)
	select {
	case <-m.closing:
	case <-m.etcd.Server.StopNotify():
		m.errs <- m.removed()
	case err := <-m.etcd.Err():
		m.errs <- m.ended(err)
	}
}

// removed returns ErrRemoved, the only reason for which etcd's server stops by itself.
func (m *Member) removed() error {
	return fmt.Errorf("%w: its peers no longer know it; it can only be replaced, by one with an empty directory", ErrRemoved)
}

// ended explains the error of a listener. Listeners also end when the server stops.
func (m *Member) ended(err error) error {
	select {
	case <-m.etcd.Server.StoppingNotify():
		return m.removed()
	default:
	}
	if err == nil {
		err = errors.New("a listener was closed")
	}
	return fmt.Errorf("serve: %w", err)
}

// CutPeer drops all Raft messages to and from a member, until MendPeer. It is for tests.
// Other requests between the two, such as forwarded lease renewals, still get through.
func (m *Member) CutPeer(id uint64) { m.etcd.Server.CutPeer(types.ID(id)) }

// MendPeer ends CutPeer.
func (m *Member) MendPeer(id uint64) { m.etcd.Server.MendPeer(types.ID(id)) }
