package node

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/wait"
)

// unreachableAfter is the number of election timeouts after which an absent peer gets a warning. A restart takes less.
const unreachableAfter = 10

// ReportCluster logs what happens to the cluster, each change once: who leads, who is added, promoted or removed,
// and which peer is away or back. It checks once per heartbeat, and returns when etcd begins to stop. It blocks if
// the apply loop does.
func (n *Node) ReportCluster(heartbeat, election time.Duration) {
	if !n.Log.Core().Enabled(zap.ErrorLevel) {
		return
	}

	r := reporter{Node: n, election: election, members: map[types.ID]*member{}}
	for {
		r.reportMembers()
		r.reportLinks()
		r.reportLeader()

		if wait.For(n.Server.StoppingNotify(), wait.UntilTick(heartbeat)) {
			return
		}
	}
}

// reporter remembers what has been logged.
type reporter struct {
	*Node
	election time.Duration
	members  map[types.ID]*member
	leader   types.ID // 0: none
	current  bool     // members was read after this member caught up, so later changes are worth logging
}

type member struct {
	name      string // the peer address stands in until the member has started
	started   bool
	learner   bool
	awaySince time.Time // zero while the member is connected
	warned    bool      // the member has been reported as unreachable
}

func (r *reporter) reportMembers() {
	caughtUp := wait.Closed(r.Server.ReadyNotify())
	listed := r.Server.Cluster().Members()

	// Removals come first: an address is free before it is added again. A member that joins replaces the
	// placeholder that "member add" or "member replace" has left for it.
	for id, m := range r.members {
		if slices.ContainsFunc(listed, func(now *membership.Member) bool { return now.ID == id }) {
			continue
		}
		if m.started {
			r.announce("member %s has been removed", m.name)
		} else {
			r.announce("the placeholder for member %s has been dropped, which is normal when that member joins", m.name)
		}
		delete(r.members, id)
	}

	for _, now := range listed {
		name := nameOf(now)
		m := r.members[now.ID]
		switch {
		case m == nil:
			m = &member{}
			r.members[now.ID] = m
			r.announce("member %s has been added", name)
		case m.learner && !now.IsLearner:
			r.announce("member %s has caught up, and votes from now on", name)
		}
		m.name = name
		m.started = now.IsStarted()
		m.learner = now.IsLearner
	}
	r.current = caughtUp
}

// nameOf returns a member's name or address, with control characters escaped.
func nameOf(m *membership.Member) string {
	quoted := fmt.Sprintf("%q", cmp.Or(m.Name, strings.Join(m.PeerURLs, ",")))
	return quoted[1 : len(quoted)-1]
}

// DisconnectedVoters returns the sorted names of the other voting members to which this one has no connection.
func (n *Node) DisconnectedVoters() (names []string) {
	for _, m := range n.Server.Cluster().Members() {
		if m.ID != n.Server.MemberID() && !m.IsLearner && !n.etcdLog.link(m.ID).up {
			names = append(names, nameOf(m))
		}
	}
	slices.Sort(names)
	return names
}

func (r *reporter) announce(format, name string) {
	if r.current {
		r.Log.Info(fmt.Sprintf(format, name))
	}
}

func (r *reporter) reportLinks() {
	for id, m := range r.members {
		if id == r.Server.MemberID() || !m.started {
			continue
		}

		link := r.etcdLog.link(id)
		if m.awaySince.IsZero() {
			if !link.up {
				m.awaySince = time.Now()
			}
			continue
		}

		away := time.Since(m.awaySince)
		switch {
		case link.up:
			text := fmt.Sprintf("member %s is connected, after %v away", m.name, away.Round(time.Second))
			if m.warned {
				r.Log.Warn(text) // log the recovery at the same level as the warning
			} else if away >= r.election {
				r.Log.Info(text)
			}
			m.awaySince = time.Time{}
			m.warned = false
		case !m.warned && away >= unreachableAfter*r.election:
			r.warnUnreachable(m.name, away, link.reason)
			m.warned = true
		}
	}
}

func (r *reporter) warnUnreachable(name string, away time.Duration, reason string) {
	text := fmt.Sprintf("member %s has been unreachable for %v; start it, or check the network", name, away.Round(time.Second))
	if r.HasLeader() { // without a leader, no member can be replaced, and this member may be the one that is cut off
		text += `; if it is lost for good, see "fencelock member replace --help"`
	}
	if reason == "" {
		r.Log.Warn(text)
		return
	}
	r.Log.Warn(text, zap.String("error", reason))
}

// reportLeader announces a new leader, unless there is nobody else who could lead.
func (r *reporter) reportLeader() {
	leader := r.Server.Leader()
	r.etcdLog.leaderless.Store(leader == 0)
	m := r.members[leader]
	if leader == r.leader || (leader != 0 && m == nil) { // a member that joins may not know the leader's name yet
		return
	}

	r.leader = leader
	switch {
	case leader == 0 || len(r.members) == 1:
	case leader == r.Server.MemberID():
		r.Log.Info(fmt.Sprintf("member %s (this one) is the leader", m.name))
	default:
		r.Log.Info(fmt.Sprintf("member %s is the leader", m.name))
	}
}
