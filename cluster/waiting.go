package cluster

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/fencelock/fencelock/internal/wait"
)

// A member that has data never gives up on its start. After a power cut, nobody can say when the others will be
// back, or how long the database will take to arrive, and a start that began again would only lose its progress.
// Instead, the member says what it is waiting for, on /readyz, in its log and to Config.OnWait.

// phase is the step that a start has reached.
type phase int32

const (
	checking phase = iota
	findingCluster
	loading
	catchingUp // from here on, etcd is running
	comparing
	promoting
)

func (m *Member) enter(p phase) { m.phase.Store(int32(p)) }

// startState completes the sentence "the member is ..." for a member that is starting. It does not block.
func (m *Member) startState() string {
	switch p := phase(m.phase.Load()); {
	case p == checking:
		return "checking its data directory"
	case p == findingCluster:
		return "waiting for the other members to admit it"
	case p == loading:
		return "loading its data"
	case !m.node.HasLeader():
		return "waiting for a majority: there is no leader until most members are running and can reach each other"
	case p == catchingUp:
		return "catching up with the leader, which may have to send it the whole database"
	case p == comparing:
		return "comparing its data with that of the other members"
	default:
		return "waiting to be promoted from a learner to a voter"
	}
}

// awaitedPeers names the members that the start is waiting for, and says why. It returns "" if there are none.
func (m *Member) awaitedPeers() string {
	var peers []string
	var why string
	switch p, silent := phase(m.phase.Load()), m.silentPeers.Load(); {
	case p == findingCluster && silent != nil:
		peers, why = *silent, "a new cluster needs all of its members"
	case p >= catchingUp && !m.node.HasLeader():
		peers, why = m.node.DisconnectedVoters(), "the cluster needs a majority of its members"
	}

	if len(peers) == 0 {
		return ""
	}
	return strings.Join(peers, ", ") + ": " + why
}

// announcePeers calls OnWait whenever the members that the start is waiting for have changed, until ctx ends.
func (m *Member) announcePeers(ctx context.Context) {
	var announced string
	for wait.Sleep(ctx, time.Second) {
		if peers := m.awaitedPeers(); peers != "" && peers != announced {
			m.cfg.OnWait(m.cfg.Name + " is waiting for " + peers)
			announced = peers
		}
	}
}

// reportWaiting says at intervals what the start is waiting for, until stop is called.
func (m *Member) reportWaiting(ctx context.Context) (stop func()) {
	const first, next = 10 * time.Second, 30 * time.Second // an ordinary start ends before the first report

	ctx, cancel := context.WithCancel(ctx)
	var reporting sync.WaitGroup
	if m.cfg.OnWait != nil {
		reporting.Go(func() { m.announcePeers(ctx) })
	}
	reporting.Go(func() {
		began := time.Now()
		for pause := first; wait.Sleep(ctx, pause); pause = next {
			if phase(m.phase.Load()) == findingCluster {
				continue // that step logs whom it is waiting for
			}
			m.log.Warn("not ready after " + time.Since(began).Round(time.Second).String() + ": this member is " + m.startState())
		}
	})

	return func() {
		cancel()
		reporting.Wait()
	}
}
