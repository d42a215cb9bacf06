package groupcommit_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/cluster/internal/groupcommit"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// proposer is the Proposer of a real etcd server that has no peers.
type proposer struct {
	*node.Node
	*groupcommit.Proposer
	t testing.TB
}

// startProposer starts a server with a quota in bytes, or with etcd's default for 0.
func startProposer(t testing.TB, quota int64) proposer {
	t.Helper()
	cfg := embed.NewConfig()
	cfg.Dir = t.TempDir()
	cfg.UnsafeNoFsync = true
	cfg.QuotaBackendBytes = quota
	cfg.ElectionMs = 50_000 // so that the leader stays without a quorum
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.ListenClientUrls = nil
	cfg.ListenPeerUrls = nil

	etcd := require.Must(embed.StartEtcd(cfg))(t)
	t.Cleanup(func() {
		etcd.Server.HardStop()
		etcd.Close()
	})

	n := &node.Node{Server: etcd.Server}
	require.Eventually(t, time.Minute, 10*time.Millisecond, "the server leads", func() bool {
		return etcdinternals.Raft(n.Server).Campaign(t.Context()) == nil && n.IsLeader()
	})
	<-n.Server.ReadyNotify()
	return proposer{n, groupcommit.NewProposer(n), t}
}

// firstClaim returns the first claim transaction of a session, which claims a lock of its own.
func firstClaim(session int) *txnstream.ShortTxn {
	return &txnstream.ShortTxn{Seal: sealKey(session), Claim: fmt.Sprintf("app/lock/%d/@/1-0", session)}
}

func (p proposer) propose(shorts ...*txnstream.ShortTxn) []groupcommit.WaitFunc {
	var requests []*pb.InternalRaftRequest
	for _, short := range shorts {
		requests = append(requests, &pb.InternalRaftRequest{Header: &pb.RequestHeader{}, Txn: short.Txn()})
	}
	return p.Propose(requests)
}

// want checks the error of a session's claim transaction, and whether its claim exists.
func (p proposer) want(session int, outcome groupcommit.WaitFunc, wantErr error, wantApplied bool) {
	p.t.Helper()
	_, err := outcome(p.t.Context())
	found := require.Must(p.Server.KV().Range(p.t.Context(), []byte(firstClaim(session).Claim), nil, mvcc.RangeOptions{}))(p.t)
	if applied := len(found.KVs) > 0; !errors.Is(err, wantErr) || applied != wantApplied {
		p.t.Errorf("session %d: got %v, applied: %t; want %v, applied: %t", session, err, applied, wantErr, wantApplied)
	}
}

// addDeadPeer takes the server's quorum away, and returns the peer's ID.
func (p proposer) addDeadPeer() uint64 {
	peer := membership.NewMember("dead", types.URLs{url.URL{Scheme: "http", Host: "127.0.0.1:1"}}, "", nil)
	require.Must(p.Server.AddMember(p.t.Context(), *peer))(p.t)
	return uint64(peer.ID)
}

func TestRefusedEntriesLeaveTheOthersAlone(t *testing.T) {
	p := startProposer(t, 0)
	noLease, tooLarge := firstClaim(0), firstClaim(1)
	noLease.Lease = 12345
	tooLarge.Value = strings.Repeat("v", int(p.Server.Cfg.MaxRequestBytes))

	outcomes := p.propose(noLease, tooLarge, firstClaim(2))
	p.want(2, outcomes[2], nil, true)
	p.want(0, outcomes[0], groupcommit.ErrUseHandler, false)
	p.want(1, outcomes[1], groupcommit.ErrUseHandler, false)
}

// The handler turns etcd's refusal into the error that callers know.
func TestMissingDedupSlotIsLeftToTheHandler(t *testing.T) {
	p := startProposer(t, 0)
	require.Must(p.Server.Put(t.Context(), &pb.PutRequest{Key: []byte(remoteSeal + "user"), Value: []byte("ann")}))(t)

	outcomes := p.Propose([]*pb.InternalRaftRequest{{Header: &pb.RequestHeader{}, Txn: remoteRelease()}})
	if _, err := outcomes[0](t.Context()); !errors.Is(err, groupcommit.ErrUseHandler) {
		t.Errorf("got %v, want %v", err, groupcommit.ErrUseHandler)
	}
}

func TestProposalInAFullStore(t *testing.T) {
	p := startProposer(t, 1)
	p.want(0, p.propose(firstClaim(0))[0], groupcommit.ErrUseHandler, false)

	// The applier keeps its own copy of the quota, so now the store seems to fill up between proposing and applying.
	p.Server.Cfg.QuotaBackendBytes = 1 << 30
	p.want(1, p.propose(firstClaim(1))[0], rpctypes.ErrGRPCNoSpace, true)

	// That has raised the alarm.
	p.want(2, p.propose(firstClaim(2))[0], groupcommit.ErrUseHandler, false)
}

func TestNoProposalWhileApplyingLags(t *testing.T) {
	p := startProposer(t, 0)
	var shorts []*txnstream.ShortTxn
	for session := range groupcommit.MaxBacklog + 1 {
		shorts = append(shorts, firstClaim(session))
	}

	tx := p.Server.Backend().BatchTx()
	tx.LockOutsideApply()
	unlock := sync.OnceFunc(tx.Unlock)
	defer unlock() // or the server could not stop after a failure

	var outcomes []groupcommit.WaitFunc
	for batch := range slices.Chunk(shorts, 64) { // encoding all at once can use up a proposal's timeout
		outcomes = append(outcomes, p.propose(batch...)...)
	}
	require.Eventually(t, time.Minute, time.Millisecond, "the entries are committed", func() bool {
		return p.Backlog() > groupcommit.MaxBacklog
	})
	late := p.propose(firstClaim(len(shorts)))[0]
	unlock()

	for session, outcome := range outcomes {
		p.want(session, outcome, nil, true)
	}
	p.want(len(shorts), late, groupcommit.ErrUseHandler, false)
}

func TestProposalDuringATransferFailsAtOnce(t *testing.T) {
	p := startProposer(t, 0)
	etcdinternals.Raft(p.Server).TransferLeadership(t.Context(), p.Server.Lead(), p.addDeadPeer())
	p.want(0, p.propose(firstClaim(0))[0], rpctypes.ErrGRPCTimeoutDueToLeaderFail, false)
}

// An entry that Raft has taken may still be applied, however the wait for it ends. If it were sent again, a refusal of
// the duplicate would be reported as certain.
func TestUnansweredEntryHasAnUnknownOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		endWait func(p proposer, cancel func())
		want    error
	}{
		"it times out": {
			func(p proposer, _ func()) { p.DivideTimeout(1000) }, // etcd's is 105 s here
			rpctypes.ErrGRPCTimeout,
		},
		"its caller gives up": {
			func(_ proposer, cancel func()) { cancel() },
			status.FromContextError(context.Canceled).Err(),
		},
		"the member stops": {
			func(p proposer, _ func()) { p.Server.HardStop() },
			rpctypes.ErrGRPCStopped,
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProposer(t, 0)
			p.addDeadPeer()
			outcome := p.propose(firstClaim(0))[0]

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			c.endWait(p, cancel)
			if _, err := outcome(ctx); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

// The alert FencelockNothingCommits depends on the count of failed proposals.
func TestLostProposalIsCounted(t *testing.T) {
	value := func(metric prometheus.Collector) float64 {
		registry := prometheus.NewRegistry()
		registry.MustRegister(metric)
		sample := require.Must(registry.Gather())(t)[0].Metric[0]
		return sample.GetGauge().GetValue() + sample.GetCounter().GetValue()
	}
	pending, failed := etcdinternals.PendingProposals(), etcdinternals.FailedProposals()

	p := startProposer(t, 0)
	require.Eventually(t, time.Minute, time.Millisecond, "etcd's own proposals have ended", func() bool {
		return p.Server.ClusterVersion() != nil && value(pending) == 0
	})
	p.addDeadPeer()
	failedBefore := value(failed)

	ctx, giveUp := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := p.propose(firstClaim(0))[0](ctx)
		ended <- err
	}()
	require.Eventually(t, time.Minute, time.Millisecond, "the entry is pending", func() bool { return value(pending) == 1 })
	giveUp()

	if err := <-ended; err == nil || errors.Is(err, groupcommit.ErrUseHandler) {
		t.Errorf("got %v, want an unknown outcome", err)
	}
	if value(pending) != 0 || value(failed) != failedBefore+1 {
		t.Errorf("got %v pending and %v failed, want 0 and %v", value(pending), value(failed), failedBefore+1)
	}
}
