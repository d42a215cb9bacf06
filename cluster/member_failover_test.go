package cluster_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// With these settings, Raft's own timeout elects nobody within 4.5 s of a leader's death, and a live leader has 1.5 s to
// answer a probe even on a busy machine.
const (
	slowHeartbeat = 500 * time.Millisecond
	slowElection  = 5 * time.Second
)

// Followers learn of the leader's death from etcd's log entries, which must work at any log level.
func TestDeadLeaderIsReplacedAtOnce(t *testing.T) {
	t.Parallel()
	onlyErrors, _ := observer.New(zap.ErrorLevel)
	for name, logger := range map[string]*zap.Logger{"no logger": nil, "only errors": zap.New(onlyErrors)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := clustertest.StartConfig(t, clustertest.Config{
				Heartbeat: slowHeartbeat / 5,
				Election:  slowElection,
				Edit:      func(_ int, cfg *cluster.Config) { cfg.Logger = logger },
			})
			leader := c.Leader(t.Context())

			tooLate := time.Now().Add(slowElection - slowHeartbeat)
			c.Kill(leader)
			c.Leader(t.Context())
			if late := time.Since(tooLate); late > 0 {
				t.Errorf("got a new leader %v after Raft's own timeout could have begun an election, want one before", late)
			}
		})
	}
}

// The TTL is the shortest that the members grant. These sessions would expire during Raft's own election timeout.
func TestShortSessionsSurviveADeadLeader(t *testing.T) {
	t.Parallel()
	const election, ttl = 4 * time.Second, 6 * time.Second
	c := clustertest.StartConfig(t, clustertest.Config{Election: election})
	locks, err := client.New(client.Config{Endpoints: c.Endpoints()})
	require.NoError(t, err)
	defer locks.Close()

	var held []*client.Lock
	for i := range 4 {
		session, err := locks.NewSession(t.Context(), ttl)
		require.NoError(t, err)
		l, err := session.Lock(t.Context(), fmt.Sprint("lock", i))
		require.NoError(t, err)
		held = append(held, l)
	}

	lost := held[0].Context().Done()
	wait.For(lost, ttl/4) // shortly before the first renewal, when a session has the least time left
	c.Kill(c.Leader(t.Context()))
	wait.For(lost, ttl) // only a renewal by the new leader gets a session past this

	for _, l := range held {
		require.NoError(t, l.Err())
		require.NoError(t, l.Unlock(t.Context()))
	}
}

// If the followers cannot replace a dead leader at once, Raft's own timeout may still do so within two election timeouts.
// So a member waits for 2.5 timeouts, and not for the 1.5 that would remain if it counted from its probe. The cluster has
// two members, so that one death takes both the leader and the majority.
func TestMajorityIsNotGivenUpEarly(t *testing.T) {
	t.Parallel()
	const election = 3 * time.Second // half of it is the margin on either side
	var logs [2]*observer.ObservedLogs
	c := clustertest.StartConfig(t, clustertest.Config{
		Members:  len(logs),
		Election: election,
		Edit: func(i int, cfg *cluster.Config) {
			core, seen := observer.New(zap.WarnLevel)
			cfg.Logger, logs[i] = zap.New(core), seen
		},
	})
	leader := c.Leader(t.Context())
	log := logs[1-leader]
	log.TakeAll()

	began := time.Now()
	c.Kill(leader)
	warnings := func() []observer.LoggedEntry { return log.FilterMessageSnippet("no majority").All() }
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the last member misses the majority", func() bool {
		return len(warnings()) > 0
	})
	if got := warnings()[0].Time.Sub(began); got < 2*election {
		t.Errorf("the member gave up the majority after %v, want at least %v", got, 2*election)
	}
}

func TestLiveLeaderStays(t *testing.T) {
	t.Parallel()
	var links []*netfault.Proxy // to each member's port for peers
	c := clustertest.StartConfig(t, clustertest.Config{
		Heartbeat: slowHeartbeat,
		Election:  slowElection,
		Edit: func(i int, cfg *cluster.Config) {
			links = append(links[:i], netfault.New(t, cfg.ListenPeer[0]))
			cfg.InitialCluster[cfg.Name] = []string{links[i].Addr()} // all members share this map
		},
	})

	leader := c.Leader(t.Context())
	follower := (leader + 1) % 3
	term := c.Members[leader].Term()
	checkTerm := func(after string) {
		t.Helper()
		c.WaitHealthy()
		for i, m := range c.Members {
			if m.Term() != term {
				t.Fatalf("after %s: member %d is in term %d, want %d", after, i, m.Term(), term)
			}
		}
	}

	for range 3 {
		for _, link := range links {
			link.Reset()
		}
		wait.Sleep(t.Context(), slowHeartbeat) // four turns, in which a follower would have campaigned
		c.WaitHealthy()
	}
	checkTerm("all links were reset")

	// One follower loses the connections that were made to it, and cannot make a new one to the leader.
	links[leader].Refuse()
	links[follower].Refuse()
	links[follower].Reset()
	for tooLate := time.Now().Add(slowElection); c.Members[follower].Leader() != 0; wait.Sleep(t.Context(), 10*time.Millisecond) {
		if time.Now().After(tooLate) {
			t.Fatal("the follower has not taken its leader for dead")
		}
	}
	wait.Sleep(t.Context(), 2*slowHeartbeat)
	links[leader].Pass()
	links[follower].Pass()
	checkTerm("one follower took the leader for dead")
}

// A follower that has lost its link probes the leader, which answers only if the probe uses the peers' TLS. A link that
// really breaks is back too soon to show this, so the test writes etcd's report of the loss itself.
func TestProbeUsesPeerTLS(t *testing.T) {
	t.Parallel()
	const heartbeat = time.Second // a probe has six of them, which is enough for a handshake on a busy machine
	files := peerFiles(newCertFiles(t))
	c := clustertest.StartConfig(t, clustertest.Config{
		Members:   2,
		Heartbeat: heartbeat,
		Election:  slowElection,
		Edit:      func(_ int, cfg *cluster.Config) { cfg.PeerTLS = files },
	})
	leader := c.Leader(t.Context())
	follower := c.Members[1-leader]

	const lost = "peer became inactive (message send to peer failed)"
	if got := etcdinternals.LinkEventOf(lost, nil).Kind; got != etcdinternals.LinkDown {
		t.Fatalf("got the event %v for %q, want LinkDown", got, lost)
	}
	follower.EtcdLog().Warn(lost, zap.String("peer-id", fmt.Sprintf("%x", c.Members[leader].ID())))
	for end := time.Now().Add(3 * heartbeat); time.Now().Before(end); wait.Sleep(t.Context(), 10*time.Millisecond) {
		if follower.Leader() == 0 {
			t.Fatal("the follower has taken its leader for dead, although the leader answers probes")
		}
	}
}

// A write that a follower has forwarded to a dead leader ends because of the election. Left to etcd, it would time
// out, and the member that does not become the leader would report a lost connection.
func TestElectionEndsLostWrites(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader(t.Context())
	c.Cut(leader)

	var writes sync.WaitGroup
	for _, i := range []int{(leader + 1) % 3, (leader + 2) % 3} {
		etcd := c.MemberClient(t, i)
		writes.Go(func() {
			// On a busy machine, the write may arrive after the election, or the election may take several rounds.
			_, err := etcd.Put(t.Context(), "k", "v")
			if err != nil && !errors.Is(err, rpctypes.ErrTimeoutDueToLeaderFail) && !errors.Is(err, rpctypes.ErrNoLeader) {
				t.Errorf("a write at member %d: got %v, want ErrTimeoutDueToLeaderFail", i, err)
			}
		})
	}
	writes.Wait()
}

// The second election needs the vote of a follower that has already seen one leader die.
func TestNextDeadLeaderIsReplacedAtOnce(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Heartbeat: slowHeartbeat / 5, Election: slowElection})
	first := c.Leader(t.Context())
	c.Kill(first)
	c.Leader(t.Context())
	c.Restart(first)
	c.WaitHealthy()

	second := c.Leader(t.Context())
	tooLate := time.Now().Add(slowElection - slowHeartbeat)
	c.Kill(second)
	c.Leader(t.Context())
	if late := time.Since(tooLate); late > 0 {
		t.Errorf("got a third leader %v after Raft's own timeout could have begun an election, want one before", late)
	}
}
