package node

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/quorum"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
)

// Raft's own messages wait behind the sync of the log, at the sender and at the receiver. So a member that needs an answer
// while the disks are slow polls its peers over HTTP. They answer from memory: Raft's state machine has a goroutine of its
// own, which never touches the disk.

const (
	pollPath = "/fencelock/poll"

	// pollElections is how many election timeouts a peer has to answer. It bounds the connections to a peer that hangs.
	pollElections = 3

	maxAnswerBytes = 1 << 10
)

// answer is what a member says about itself in a poll.
type answer struct {
	Cluster types.ID `json:"cluster"`
	Member  types.ID `json:"member"`
	Term    uint64   `json:"term"`
	Stalled bool     `json:"stalled"`
}

// SetStalled sets what the member answers when a peer asks whether it is stalled.
func (n *Node) SetStalled(stalled bool) { n.stalled.Store(stalled) }

// LeadsIn reports whether the member is the leader of term, and a majority of the voters is still in that term. If so, no
// leader of a later term had been elected when the call began. Package leases explains why.
//
// It polls the voters. But that needs new connections, which a firewall or an expired certificate can prevent while
// Raft's own connections live on. So if the poll fails, it tries a linearizable read, which proves the same more slowly.
func (n *Node) LeadsIn(term uint64) bool {
	r := etcdinternals.Raft(n.Server)
	applied := n.Server.AppliedIndex() // read first, so that the voters in the status are at least as recent
	status := r.Status()
	if !n.changesMembers(applied, status.GetCommit()) && n.poller(status).leadsIn(n.running, term) {
		return true
	}

	ctx, cancel := context.WithTimeout(n.running, n.Server.Cfg.ReqTimeout())
	defer cancel()
	return isLeaderOf(status, term) && n.Server.LinearizableReadNotify(ctx) == nil && isLeaderOf(r.Status(), term)
}

func isLeaderOf(status raft.Status, term uint64) bool {
	return status.RaftState == raft.StateLeader && status.GetTerm() == term
}

// changesMembers reports whether the log may have a change of members at an index in (applied, committed].
//
// It misses entries that are still being synced. They can include only one such change, because Raft accepts the next one
// only after that sync.
func (n *Node) changesMembers(applied, committed uint64) bool {
	log := etcdinternals.RaftLog(n.Server)
	synced, _ := log.LastIndex() // never fails
	last := min(committed, synced)
	if last <= applied {
		return false
	}

	entries, err := log.Entries(applied+1, last+1, math.MaxUint64)
	return err != nil || slices.ContainsFunc(entries, func(e *raftpb.Entry) bool { return e.GetType() != raftpb.EntryNormal })
}

// MajorityIsStalled reports whether a majority of the voters, which may include this member, say that they are stalled.
// Voters that have not answered when ctx ends do not count.
func (n *Node) MajorityIsStalled(ctx context.Context) bool {
	status := etcdinternals.Raft(n.Server).Status()
	return n.poller(status).majority(ctx, func(a answer) bool { return a.Stalled })
}

// poller runs a single poll.
type poller struct {
	cluster types.ID
	status  raft.Status // this member's Raft status at the start of the poll
	ask     func(member types.ID) (answer, error)
}

func (n *Node) poller(status raft.Status) poller {
	ask := func(member types.ID) (answer, error) { return n.ask(n.running, member) }
	return poller{cluster: n.Server.Cluster().ID(), status: status, ask: ask}
}

func (p poller) leadsIn(ctx context.Context, term uint64) bool {
	return isLeaderOf(p.status, term) && p.majority(ctx, func(a answer) bool { return a.Term == term })
}

// majority asks all voters, and reports whether the answers of a majority satisfy yes. It returns as soon as that is decided.
// The other requests keep running, because without TLS, canceling a request would close its connection.
func (p poller) majority(ctx context.Context, yes func(answer) bool) bool {
	type vote struct {
		member uint64
		yes    bool
	}

	voters := p.status.Config.Voters
	members := voters.IDs()
	cast := make(chan vote, len(members))
	for member := range members {
		go func() {
			a, err := p.ask(types.ID(member))
			genuine := err == nil && a.Cluster == p.cluster && a.Member == types.ID(member) // the address may have been reassigned
			cast <- vote{member, genuine && yes(a)}
		}()
	}

	votes := map[uint64]bool{}
	for range members {
		select {
		case v := <-cast:
			votes[v.member] = v.yes
		case <-ctx.Done():
			return false
		}
		if result := voters.VoteResult(votes); result != quorum.VotePending {
			return result == quorum.VoteWon
		}
	}
	return false // the list of voters is empty because Raft has stopped
}

// ask returns the answer of a member, which may be this one.
func (n *Node) ask(ctx context.Context, member types.ID) (answer, error) {
	if member == n.Server.MemberID() {
		return n.answer(), nil
	}

	err := fmt.Errorf("member %s has no address", member)
	for _, url := range n.PeerURLs(member) {
		var a answer
		if a, err = n.askAt(ctx, url); err == nil {
			return a, nil
		}
	}
	return answer{}, err
}

func (n *Node) askAt(ctx context.Context, url string) (answer, error) {
	ctx, cancel := context.WithTimeout(ctx, pollElections*n.Server.Cfg.ElectionTimeout())
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url+pollPath, nil) // a cache may answer a GET
	if err != nil {
		return answer{}, err
	}
	response, err := n.peerTransport.RoundTrip(request)
	if err != nil {
		return answer{}, err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(io.LimitReader(response.Body, maxAnswerBytes))
	if err != nil {
		return answer{}, err
	}
	var a answer
	err = json.Unmarshal(body, &a)
	return a, err
}

func (n *Node) answer() answer {
	return answer{
		Cluster: n.Server.Cluster().ID(),
		Member:  n.Server.MemberID(),
		Term:    etcdinternals.Raft(n.Server).Status().GetTerm(),
		Stalled: n.stalled.Load(),
	}
}

func (n *Node) servePoll(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(n.answer()) // fails only if the peer has left
}
