package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/bootstrap"
	"github.com/fencelock/fencelock/cluster/snapshot"
)

// begin makes sure that etcd's first start in this directory is also the first start of
// the cluster, or that the cluster expects this member.
func (m *Member) begin(ctx context.Context) error {
	alone := len(m.cfg.InitialCluster) == 1
	switch {
	case m.dir.hasData():
		return nil
	case m.dir.ran() && (alone || m.cfg.Existing):
		return fmt.Errorf("%w: data directory %s has been used by a member, and the data is gone; use an empty directory, and restore a snapshot or replace the member",
			ErrReplace, m.dir.path)
	case m.cfg.Existing:
		return nil
	}
	origin, _, err := snapshot.ReadOrigin(m.dir.path)
	if err != nil {
		return fmt.Errorf("data directory %s: %w", m.dir.path, err)
	}
	agree := m.agree
	if alone {
		agree = m.decideAlone
	}
	decision, err := agree(ctx, origin)
	if errors.Is(err, bootstrap.ErrExpected) {
		m.log.Info("the cluster is running and expects this member: joining it")
		m.cfg.Existing = true
		return writeJoinRecord(m.dir, joinRecord{})
	}
	if err != nil {
		return err
	}
	m.cfg.ClusterToken = decision.Token()
	return m.stage(origin, decision.Floor)
}

// decideAlone returns the decision of a single node. It is not recorded. The birth ID
// distinguishes its cluster from those of other single nodes, which all have the same
// default addresses.
func (m *Member) decideAlone(_ context.Context, origin snapshot.Origin) (bootstrap.Decision, error) {
	a, err := m.cfg.addresses()
	return bootstrap.Decision{
		Births:  map[string]string{memberKey(a.advertisePeer): origin.Birth},
		Cluster: m.cfg.ClusterToken, Snapshot: origin.Snapshot, Floor: origin.Floor,
	}, err
}

// agree runs the protocol of package bootstrap.
func (m *Member) agree(ctx context.Context, origin snapshot.Origin) (bootstrap.Decision, error) {
	a, err := m.cfg.addresses()
	if err != nil {
		return bootstrap.Decision{}, err
	}
	self, err := m.answer(a, origin)
	if err != nil {
		return bootstrap.Decision{}, fmt.Errorf("data directory %s: %w", m.dir.path, err)
	}
	peerTLS := tlsInfo(m.cfg.PeerTLS)
	peerTLS.AllowedCNs = m.peerNames
	decision, err := bootstrap.Run(ctx, bootstrap.Config{
		Self:      self,
		Listen:    a.listenPeer,
		TLS:       peerTLS,
		ClusterID: func(d bootstrap.Decision) string { return clusterID(a.peers, d) },
		Record:    m.dir.recordDecision,
		Log:       m.log,
	})
	return decision, explainListen(err)
}

// answer returns what the member reports about its data directory.
func (m *Member) answer(a addresses, origin snapshot.Origin) (bootstrap.Answer, error) {
	self := bootstrap.Answer{
		Member:   memberKey(a.advertisePeer),
		Name:     m.cfg.Name,
		Birth:    origin.Birth,
		Cluster:  m.cfg.ClusterToken,
		Snapshot: origin.Snapshot,
		Floor:    origin.Floor,
		FloorNow: m.cfg.TokenFloor == FloorNow && origin.Snapshot == "",
		Ran:      m.dir.ran(),

		Heartbeat: m.cfg.Heartbeat,
		Election:  m.cfg.Election,
	}
	for _, urls := range a.peers {
		self.Peers = append(self.Peers, memberKey(urls))
	}
	slices.Sort(self.Peers)
	var err error
	self.Decision, err = m.dir.decision()
	if d := self.Decision; err == nil && d != nil && d.Births[self.Member] != self.Birth {
		return self, fmt.Errorf("%w: its decision.json belongs to another directory; empty it", ErrInterrupted)
	}
	return self, err
}

// memberKey returns the identifier of a member in a bootstrap.Answer.
func memberKey(urls []url.URL) string { return strings.Join(sorted(urls), ",") }

// clusterID returns the ID that etcd gives to the cluster of d. It depends on the
// addresses and the token, but not on names.
func clusterID(peers map[string][]url.URL, d bootstrap.Decision) string {
	all := types.URLsMap{}
	for name, urls := range peers {
		all[name] = urls
	}
	cluster, err := membership.NewClusterFromURLsMap(zap.NewNop(), d.Token(), all)
	if err != nil {
		return "" // no cluster has this ID
	}
	return cluster.ID().String()
}

// warnTwo warns if the cluster has two members, which is no more available than one.
func (m *Member) warnTwo() {
	var voters []string
	for _, member := range m.etcd.Server.Cluster().Members() {
		if !member.IsLearner || uint64(member.ID) == m.ID() { // a joining member is about to vote
			voters = append(voters, cmp.Or(member.Name, strings.Join(member.PeerURLs, "|")))
		}
	}
	if len(voters) == 2 {
		m.log.Warn("two members: the cluster stops when either of them does; run one or three", zap.Strings("members", voters))
	}
}
