package integrity

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/cluster/internal/wait"
)

const (
	// maxDisputes is the number of comparisons in a row without a majority after which the alarm is raised.
	// A single one proves little: the third member may be restarting, or still be compacting.
	maxDisputes = 3

	// maxPause limits the pause before a comparison is repeated. A peer may have to read all its data for it.
	maxPause = time.Minute
)

// Comparer compares a member's data with that of its peers.
type Comparer struct {
	Node     *node.Node
	Files    Files
	Interval time.Duration // between two looks for a new compaction, and between two comparisons
}

// verdict is what a comparison says about the member that has made it.
type verdict int

const (
	unknown  verdict = iota // too few hashes could be compared, and none differs
	sound                   // a majority of the voters has the member's hash
	outvoted                // a majority of the voters has another hash
	disputed                // the voters' hashes differ, and none has a majority
)

// comparison is the result of asking all peers once.
type comparison struct {
	verdict  verdict
	own      mvcc.KeyValueHash
	majority uint32 // the hash of the majority, if there is one
	dissent  bool   // a peer has another hash than the member
}

// AtStart compares the current data. It returns ErrDamaged if the member is outvoted, and waits while its data
// is disputed. It waits 7 s for peers that are behind or do not answer, and then goes on without them: on a
// busy cluster, compactions may keep the hashes from ever being comparable.
func (c Comparer) AtStart(ctx context.Context) error {
	deadline := time.Now().Add(c.Node.Server.Cfg.ReqTimeout())
	for {
		result, err := c.judge(ctx, 0)
		switch {
		case err != nil || result.verdict == sound:
			return err
		case result.verdict == unknown:
			if time.Now().After(deadline) {
				return nil
			}
			if !wait.Sleep(ctx, node.RetryDelay) {
				return fmt.Errorf("compare its data with the other members': %w", ctx.Err())
			}
		case !wait.Sleep(ctx, c.Interval):
			return fmt.Errorf("its data differs from another member's, and no majority says which is right; "+
				"start the other members, or restore a snapshot: %w", ctx.Err())
		}
	}
}

// Run compares the hash of each compaction, and raises and disarms the alarm CORRUPT. It returns ErrDamaged if
// the member is outvoted, which must then stop, and nil when ctx ends.
func (c Comparer) Run(ctx context.Context) error {
	var (
		revision int64 // of the latest compaction
		settled  = true
		due      time.Time
		pause    time.Duration
		disputes int
	)
	for wait.Sleep(ctx, c.Interval) {
		if alarms := c.openAlarms(); len(alarms) > 0 {
			if err := c.resolve(ctx, alarms); err != nil {
				return err
			}
			settled, disputes = true, 0
			continue
		}
		if hashes := c.Node.Server.KV().HashStorage().Hashes(); len(hashes) > 0 && hashes[len(hashes)-1].Revision > revision {
			revision = hashes[len(hashes)-1].Revision
			settled, due, pause = false, time.Now(), c.Interval
		}
		if settled || time.Now().Before(due) {
			continue
		}

		result, err := c.judge(ctx, revision)
		if err != nil {
			return err
		}
		settled = result.verdict == sound
		due, pause = time.Now().Add(pause), min(2*pause, maxPause)
		if result.verdict != disputed {
			disputes = 0
			continue
		}
		disputes++
		if disputes >= maxDisputes {
			c.setAlarm(ctx, pb.AlarmRequest_ACTIVATE, 0) // 0 is etcd's way to say that the damaged member is unknown
		}
	}
	return nil
}

// openAlarms returns the IDs in the alarms CORRUPT that name nobody, or a member that has been removed.
func (c Comparer) openAlarms() (ids []uint64) {
	for _, alarm := range c.Node.Server.Alarms() {
		if alarm.Alarm == pb.AlarmType_CORRUPT && c.Node.Server.Cluster().Member(types.ID(alarm.MemberID)) == nil {
			ids = append(ids, alarm.MemberID)
		}
	}
	return ids
}

// resolve disarms alarms if a majority agrees on the current data, and whoever disagreed has stopped.
func (c Comparer) resolve(ctx context.Context, alarms []uint64) error {
	result, err := c.judge(ctx, 0)
	if err != nil || result.verdict != sound || result.dissent {
		return err
	}
	for _, id := range alarms {
		c.setAlarm(ctx, pb.AlarmRequest_DEACTIVATE, id)
	}
	return nil
}

// setAlarm only logs a failure, since the next comparison tries again.
func (c Comparer) setAlarm(ctx context.Context, action pb.AlarmRequest_AlarmAction, id uint64) {
	request := &pb.AlarmRequest{Action: action, MemberID: id, Alarm: pb.AlarmType_CORRUPT}
	if _, err := c.Node.Server.Alarm(c.Node.AsRoot(ctx), request); err != nil && ctx.Err() == nil {
		c.Node.Log.Warn("cannot change the alarm CORRUPT", zap.Stringer("action", action), zap.Error(err))
	}
}

// judge compares the data at a revision, or the current data if that is 0. If the member is outvoted twice by
// the same hashes, judge condemns its files and returns ErrDamaged. Once is not enough: in a store without
// live keys, etcd's hash includes what a running compaction has yet to delete.
func (c Comparer) judge(ctx context.Context, revision int64) (comparison, error) {
	result := c.compare(ctx, revision)
	for result.verdict == outvoted {
		if !wait.Sleep(ctx, c.Interval) {
			return comparison{verdict: disputed}, nil
		}
		first := result
		result = c.compare(ctx, revisionToAsk(first.own))
		if result == first {
			return result, c.Files.condemn(fmt.Errorf("at revision %d, its database differs from that of a majority", first.own.Revision))
		}
		if result.verdict == unknown { // the revision has been compacted meanwhile, or the peers are gone
			result = c.compare(ctx, revision)
		}
	}
	return result, nil
}

// revisionToAsk returns the revision for which a member answers with a hash that can be compared with h. For the
// revision of a compaction, it would answer with the hash of the data before that.
func revisionToAsk(h mvcc.KeyValueHash) int64 {
	if h.Revision == h.CompactRevision {
		return 0
	}
	return h.Revision
}

func (c Comparer) compare(ctx context.Context, revision int64) comparison {
	server := c.Node.Server
	members := server.Cluster().Members()
	if len(members) == 1 {
		return comparison{verdict: sound}
	}
	var result comparison
	err := c.Node.Attach(func() (err error) {
		result.own, _, err = server.KV().HashStorage().HashByRev(revision)
		return err
	})
	if err != nil {
		return comparison{}
	}
	hashes := make([]uint32, len(members))
	errs := make([]error, len(members))
	var asking sync.WaitGroup
	for i, member := range members {
		if member.ID == server.MemberID() {
			hashes[i] = result.own.Hash
			continue
		}
		asking.Go(func() { hashes[i], errs[i] = c.ask(ctx, member, result.own) })
	}
	asking.Wait()

	voters, votes := 0, map[uint32]int{}
	for i, member := range members {
		if !member.IsLearner {
			voters++
		}
		if errs[i] != nil {
			continue
		}
		result.dissent = result.dissent || hashes[i] != result.own.Hash
		if !member.IsLearner {
			votes[hashes[i]]++
		}
	}
	if len(votes) > 1 {
		result.verdict = disputed
	}
	for hash, n := range votes {
		switch {
		case n > voters/2 && hash == result.own.Hash:
			result.verdict, result.majority = sound, hash
		case n > voters/2:
			result.verdict, result.majority = outvoted, hash
		}
	}
	return result
}

// ask returns a peer's hash of the revisions that own covers.
func (c Comparer) ask(ctx context.Context, peer *membership.Member, own mvcc.KeyValueHash) (uint32, error) {
	server := c.Node.Server
	transport, err := rafthttp.NewRoundTripper(server.Cfg.PeerTLSInfo, server.Cfg.PeerDialTimeout())
	if err != nil {
		return 0, err
	}
	client := &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	defer client.CloseIdleConnections()
	for _, url := range peer.PeerURLs {
		within, cancel := context.WithTimeout(ctx, server.Cfg.ReqTimeout())
		answer, err := etcdserver.HashByRev(within, server.Cluster().ID(), client, url, revisionToAsk(own))
		cancel()
		if err == nil && answer.HashRevision == own.Revision && answer.CompactRevision == own.CompactRevision {
			return answer.Hash, nil
		}
	}
	return 0, errors.New("no hash of the same revisions")
}
