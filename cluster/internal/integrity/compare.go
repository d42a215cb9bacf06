package integrity

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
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
	Interval time.Duration // time between checks for a new compaction, and between comparisons
}

// verdict is a comparison's conclusion about the local member.
type verdict int

const (
	unknown  verdict = iota // too few peers could be compared, and none differs
	sound                   // a majority of the voters has the member's state
	outvoted                // a majority of the voters has another state
	disputed                // the voters' states differ, and none has a majority
)

// state describes a member's data, as seen by the member that compares. At most one field is set.
type state struct {
	hash          uint32
	lower, higher bool // the same entries have led to a lower or a higher revision at that member
}

// comparison is the result of asking all peers once.
type comparison struct {
	verdict  verdict
	own      mvcc.KeyValueHash
	majority state // zero if no state has a majority
	dissent  bool  // a peer has answered with a state that differs from the member's
}

// AtStart compares the current data, and reports whether a majority has confirmed it. It returns ErrDamaged if
// the member is outvoted, and waits while its data is disputed. If too few answers can be compared, it gives up
// after 7 s: on a busy cluster, compactions may keep the hashes from ever being comparable.
func (c Comparer) AtStart(ctx context.Context) (confirmed bool, err error) {
	deadline := time.Now().Add(c.Node.Server.Cfg.ReqTimeout())
	warn := sync.OnceFunc(func() { c.Node.Log.Warn("waiting, because " + errDisputed.Error()) })
	for {
		result, err := c.judge(ctx, 0, false)
		if result.verdict == disputed {
			warn()
		}

		switch {
		case err != nil || result.verdict == sound:
			return err == nil, err
		case result.verdict == unknown:
			if time.Now().After(deadline) {
				return false, nil
			}
			if !wait.Sleep(ctx, node.RetryDelay) {
				return false, fmt.Errorf("compare its data with the other members': %w", ctx.Err())
			}
		case !wait.Sleep(ctx, c.Interval):
			return false, fmt.Errorf("%w: %w", errDisputed, ctx.Err())
		}
	}
}

var errDisputed = errors.New("the members' data differ, and no majority says which is right; " +
	"start the other members, or restore a snapshot")

// Run compares the hash of each compaction, and raises and disarms the alarm CORRUPT. It returns ErrDamaged if
// the member is outvoted, which must then stop, and nil when ctx ends. Unless the data is settled, Run does not
// wait for a compaction first, since those may all fail on a damaged member.
func (c Comparer) Run(ctx context.Context, settled bool) error {
	var (
		revision int64 // revision of the latest compaction
		due      time.Time
		pause    = c.Interval
		disputes int
	)
	for wait.Sleep(ctx, c.Interval) {
		if alarms := c.openAlarms(); len(alarms) > 0 {
			if err := c.resolve(ctx, alarms); err != nil {
				return err
			}
			settled = true
			disputes = 0
			continue
		}

		if hashes := c.Node.Server.KV().HashStorage().Hashes(); len(hashes) > 0 && hashes[len(hashes)-1].Revision > revision {
			revision = hashes[len(hashes)-1].Revision
			settled = false
			due = time.Now()
			pause = c.Interval
		}
		if settled || time.Now().Before(due) {
			continue
		}

		result, err := c.judge(ctx, revision, false)
		if err != nil {
			return err
		}
		settled = result.verdict == sound
		due = time.Now().Add(pause)
		pause = min(2*pause, maxPause)

		if result.verdict != disputed {
			disputes = 0
			continue
		}
		disputes++
		if disputes >= maxDisputes {
			c.setAlarm(ctx, pb.AlarmRequest_ACTIVATE, 0) // to etcd, 0 means that the damaged member is unknown
		}
	}
	return nil
}

// openAlarms returns the member IDs of the CORRUPT alarms that name no member, or a member that has been removed.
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
	result, err := c.judge(ctx, 0, true)
	if err != nil || result.verdict != sound || result.dissent {
		return err
	}
	for _, id := range alarms {
		c.setAlarm(ctx, pb.AlarmRequest_DEACTIVATE, id)
	}
	return nil
}

// setAlarm raises or disarms the alarm CORRUPT. It only logs a failure, since the next comparison tries again.
func (c Comparer) setAlarm(ctx context.Context, action pb.AlarmRequest_AlarmAction, id uint64) {
	request := &pb.AlarmRequest{Action: action, MemberID: id, Alarm: pb.AlarmType_CORRUPT}
	if _, err := c.Node.Server.Alarm(c.Node.AsRoot(ctx), request); err != nil && ctx.Err() == nil {
		c.Node.Log.Warn("cannot change the alarm CORRUPT", zap.Stringer("action", action), zap.Error(err))
	}
}

// judge compares the data at a revision, or the current data if that is 0. If the member is outvoted twice by
// the same majority, judge condemns its files and returns ErrDamaged. Once is not enough: in a store without
// live keys, etcd's hash includes what a running compaction has yet to delete.
func (c Comparer) judge(ctx context.Context, revision int64, everybody bool) (comparison, error) {
	result := c.compare(ctx, revision, everybody)
	for result.verdict == outvoted {
		if !wait.Sleep(ctx, c.Interval) {
			return comparison{verdict: disputed}, nil
		}

		first := result
		result = c.compare(ctx, revisionToAsk(first.own), everybody)
		if result == first {
			return result, c.Files.condemn(fmt.Errorf("at revision %d, its database differs from that of a majority", first.own.Revision))
		}
		if result.verdict == unknown { // the revision has been compacted meanwhile, or the peers are gone
			result = c.compare(ctx, revision, everybody)
		}
	}
	return result, nil
}

// revisionToAsk returns the revision to ask a member for, so that its hash can be compared with h. If it were asked
// for the revision of a compaction, it would answer with the hash of the data before that compaction.
func revisionToAsk(h mvcc.KeyValueHash) int64 {
	if h.Revision == h.CompactRevision {
		return 0
	}
	return h.Revision
}

// compare queries all peers. Unless everybody is set, it returns as soon as a majority agrees, so that a hung peer causes no delay.
func (c Comparer) compare(ctx context.Context, revision int64, everybody bool) comparison {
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

	own, mine := result.own, state{hash: result.own.Hash}
	ask := func(ctx context.Context, member *membership.Member) (state, error) {
		if member.ID == server.MemberID() {
			return mine, nil
		}
		return c.ask(ctx, member, own)
	}

	voters := 0
	for _, member := range members {
		if !member.IsLearner {
			voters++
		}
	}

	votes := map[state]int{}
	for a := range wait.Each(ctx, members, ask) {
		if a.Err != nil {
			continue
		}
		result.dissent = result.dissent || a.Value != mine
		if a.From.IsLearner {
			continue
		}

		votes[a.Value]++
		if votes[a.Value] > voters/2 {
			result.verdict, result.majority = outvoted, a.Value
			if a.Value == mine {
				result.verdict = sound
			}
			if !everybody {
				break
			}
		}
	}

	if result.verdict == unknown && len(votes) > 1 {
		result.verdict = disputed
	}
	return result
}

// ask returns the state of a peer's data, for the revisions that own covers.
func (c Comparer) ask(ctx context.Context, peer *membership.Member, own mvcc.KeyValueHash) (state, error) {
	transport, err := c.Node.NewPeerTransport()
	if err != nil {
		return state{}, err
	}
	client := &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	defer client.CloseIdleConnections()

	for _, url := range peer.PeerURLs {
		if theirs, err := c.askAt(ctx, client, url, own); err == nil {
			return theirs, nil
		}
	}
	return state{}, errors.New("no answer that can be compared")
}

// askAt asks a peer at one of its URLs. Members that have applied the same entries are at the same revision.
// So after a linearizable read, each must have reached every revision that the other had before that read.
func (c Comparer) askAt(ctx context.Context, client *http.Client, url string, own mvcc.KeyValueHash) (state, error) {
	server := c.Node.Server
	ctx, cancel := context.WithTimeout(ctx, server.Cfg.ReqTimeout())
	defer cancel()
	if err := catchUp(ctx, client, url); err != nil {
		return state{}, err
	}

	answer, err := etcdserver.HashByRev(ctx, server.Cluster().ID(), client, url, revisionToAsk(own))
	if errors.Is(err, rpctypes.ErrCompacted) { // the peer's current revision can still be compared
		answer, err = etcdserver.HashByRev(ctx, server.Cluster().ID(), client, url, 0)
	}
	if errors.Is(err, rpctypes.ErrFutureRev) || (err == nil && answer.GetHeader().GetRevision() < own.Revision) {
		return state{lower: true}, nil
	}
	if err != nil {
		return state{}, err
	}

	if err := server.LinearizableReadNotify(ctx); err != nil {
		return state{}, err
	}
	var reached int64
	err = c.Node.Attach(func() error {
		reached = server.KV().Rev()
		return nil
	})
	if err != nil {
		return state{}, err
	}
	if answer.GetHeader().GetRevision() > reached {
		return state{higher: true}, nil
	}

	if answer.HashRevision != own.Revision || answer.CompactRevision != own.CompactRevision {
		return state{}, errors.New("no hash of the same revisions")
	}
	return state{hash: answer.Hash}, nil
}

// catchUp returns when a peer has applied all that was committed before the call. It asks whether a downgrade
// is in progress, because that is the one request on the peer port that etcd answers after a linearizable read.
func catchUp(ctx context.Context, client *http.Client, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url+etcdserver.DowngradeEnabledPath, nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	_, err = io.Copy(io.Discard, response.Body) // drain the body so that the connection can be reused
	return err
}
