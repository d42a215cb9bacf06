package groupcommit

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage"
	"go.etcd.io/raft/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/cluster/internal/leases"
	"github.com/fencelock/fencelock/cluster/internal/node"
)

const (
	// maxBacklog is how many committed entries may be waiting to be applied before the Proposer leaves new ones to
	// etcd's handler. It is well below the 5,000 at which that handler refuses writes.
	maxBacklog = 1000

	// leaderTimeout is how long a proposal waits for a leader. After that, each entry waits in etcd's handler, where its
	// callers can cancel it.
	leaderTimeout = 100 * time.Millisecond
)

// errUseHandler means that an entry has had no effect and never will, and must be passed to etcd's handler.
var errUseHandler = errors.New("the entry must go through etcd's handler")

// WaitFunc waits until an entry has been applied. It must be called exactly once.
type WaitFunc func(context.Context) (*pb.TxnResponse, error)

func useHandler(context.Context) (*pb.TxnResponse, error) { return nil, errUseHandler }

// Proposer hands several entries to Raft in one proposal, which etcd's handler for Txn cannot do.
//
// It never refuses an entry itself, but returns errUseHandler, so that the refusal and any alarm come from etcd's
// handler. It does so in two cases: if the handler might refuse the entry, which is then not proposed, and if etcd
// refuses the entry when it applies it, which leaves it without effect.
//
// Any other failure may come after the entry was applied. The entry is then not sent again, and its error reports an
// unknown outcome.
type Proposer struct {
	node    *node.Node
	timeout func() time.Duration // etcd's, which is known once the node has started
	pending prometheus.Gauge
	failed  prometheus.Counter
}

// NewProposer returns the Proposer of a node, which need not have been started yet.
func NewProposer(n *node.Node) *Proposer {
	return &Proposer{
		node:    n,
		timeout: func() time.Duration { return n.Server.Cfg.ReqTimeout() },
		pending: etcdinternals.PendingProposals(),
		failed:  etcdinternals.FailedProposals(),
	}
}

// Propose proposes valid transactions, whose headers name their users, and returns a WaitFunc for each.
func (p *Proposer) Propose(requests []*pb.InternalRaftRequest) []WaitFunc {
	server := p.node.Server
	results := etcdinternals.Results(server)
	quota := storage.NewBackendQuota(server.Logger(), server.Cfg.QuotaBackendBytes, server.Backend(), "kv")
	healthy := p.node.Backlog() <= maxBacklog && len(server.Alarms()) == 0
	room := int(server.Cfg.MaxRequestBytes) // for the whole proposal

	var proposal []*pb.InternalRaftRequest
	var failure error // set before any WaitFunc is called
	waits := make([]WaitFunc, len(requests))
	for i, request := range requests {
		request.Header.ID = server.NextRequestID()
		size := proto.Size(request)
		if !healthy || size > room || !quota.Available(request.Txn) {
			waits[i] = useHandler
			continue
		}
		room -= size
		proposal = append(proposal, request)

		applied := results.Register(request.Header.ID)
		waits[i] = func(ctx context.Context) (*pb.TxnResponse, error) {
			defer results.Trigger(request.Header.ID, nil) // unregisters
			if failure != nil {
				return nil, failure
			}
			return p.await(ctx, applied)
		}
	}

	if len(proposal) > 0 {
		failure = p.send(proposal)
	}
	return waits
}

// send passes a proposal to Raft.
func (p *Proposer) send(proposal []*pb.InternalRaftRequest) error {
	ctx, cancel := context.WithTimeout(context.Background(), leaderTimeout)
	defer cancel()
	if leases.Propose(ctx, p.node.Server, proposal...) != nil {
		return errUseHandler
	}
	// sim:reached group commit: claim transactions are proposed without etcd's handler

	// A leader drops proposals while it transfers its leadership. Raft reports that only from its Propose method, which
	// takes a single entry, so look for a transfer here. Otherwise the clients would wait for their timers instead of
	// retrying at once. The transfer may also have begun just after the proposal was accepted, so the error says that
	// the outcome is unknown.
	if etcdinternals.Raft(p.node.Server).Status().LeadTransferee != raft.None {
		p.failed.Add(float64(len(proposal)))
		return rpctypes.ErrGRPCTimeoutDueToLeaderFail
	}
	return nil
}

// await waits for the result of an entry with etcd's timeout, and updates etcd's counts of pending and failed proposals.
func (p *Proposer) await(ctx context.Context, applied <-chan any) (*pb.TxnResponse, error) {
	p.pending.Inc()
	defer p.pending.Dec()

	server := p.node.Server
	select {
	case result := <-applied:
		return p.response(result.(*apply.Result))
	case <-time.After(p.timeout()):
		p.failed.Inc()
		return nil, rpctypes.ErrGRPCTimeout
	case <-ctx.Done():
		p.failed.Inc()
		return nil, status.FromContextError(ctx.Err()).Err()
	case <-server.StopNotify():
		return nil, rpctypes.ErrGRPCStopped
	}
}

// response turns the result of applying an entry into the answer for its callers. It knows fewer refusals than
// isRefusal does, because isClaimTxn has ruled out the others.
func (p *Proposer) response(result *apply.Result) (*pb.TxnResponse, error) {
	switch err := result.Err; {
	case isAny(err, lease.ErrLeaseNotFound, etcderrors.ErrKeyNotFound, etcderrors.ErrCorrupt,
		auth.ErrPermissionDenied, auth.ErrUserEmpty, auth.ErrAuthOldRevision):
		return nil, errUseHandler
	case errors.Is(err, etcderrors.ErrNoSpace): // etcd applies the write that fills the store
		return nil, rpctypes.ErrGRPCNoSpace
	case err != nil:
		return nil, status.Error(codes.Unknown, err.Error())
	}

	server := p.node.Server
	resp := result.Resp.(*pb.TxnResponse)
	resp.Header.ClusterId = uint64(server.Cluster().ID())
	resp.Header.MemberId = uint64(server.MemberID())
	resp.Header.RaftTerm = server.Term()
	return resp, nil
}
