//go:build long

package client_test

import (
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
)

// If a session is granted a longer TTL than it requested, it uses the longer one.
func TestShortSessionLives(t *testing.T) {
	t.Parallel()
	cluster := testbed.StartConfig(t, clustertest.Config{Members: 1, Election: 3 * time.Second})
	s := newSession(t, newClient(t, cluster, "a"), time.Second) // gets 5 s
	l := mustLock(t, s, "orders")
	wantHeldFor(t, l, 2*s.TTL())
	mustUnlock(t, l)
}

func TestLockSurvivesARestartOfEveryMember(t *testing.T) {
	t.Parallel()
	cluster := testbed.Start(t, 3)
	s := newSession(t, newClient(t, cluster, "a"), 10*time.Second)
	l := mustLock(t, s, "orders")

	for round := range 2 {
		for i := range 3 {
			if round == 0 {
				cluster.Stop(i)
			} else {
				cluster.Kill(i)
			}
			cluster.Restart(i)
			if err := l.Err(); err != nil {
				t.Fatalf("after member %d was restarted: got %v, want the lock held", i, err)
			}
		}
	}

	wantHeldFor(t, l, time.Second)
	if got := queueOf(t, cluster.Client(t), "orders"); len(got) != 1 || got[0].CreateRevision != int64(l.Token()) {
		t.Errorf("queue %v, want the claim of token %v", keysOf(got), l.Token())
	}
	mustUnlock(t, l)
}
