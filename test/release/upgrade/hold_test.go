//go:build release && linux

package upgrade

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	holdTTL = 45 * time.Second

	// renewAt is the time left at which holds are renewed. By then, the leader has written three checkpoints, each lower than the last.
	renewAt = 25 * time.Second
)

// hold is a lock from "fencelock acquire", and a rival who waits for it.
type hold struct {
	when      string // when it is renewed: "before", "during" or "after" the change of leader
	holder    *build
	rival     *build
	sequencer string
	renewed   time.Time // when the renewal began

	rivalDone time.Time // when the rival's command exited
	rivalErr  error
}

// checkRenewedHolds renews holds while the lead passes from a new member to an old one, and checks that nobody else gets
// them before the renewed TTL is over. The first member must be new, and the others old.
//
// A leader records how much time a hold has left in checkpoints, and its successor continues from the last one; see
// cluster/internal/leases. If two versions disagree about who resets a checkpoint on renewal, the successor expires a hold
// that its owner still relies on, and the lock is granted twice.
func checkRenewedHolds(t *testing.T, c *cluster, previous, current *build) {
	t.Helper()
	first, second, third := c.members[0], c.members[1], c.members[2]
	if first.build != current || second.build != previous || third.build != previous {
		t.Fatal("want one new member and two old ones")
	}
	term := c.moveLeader(t, first)

	ctx, cancel := context.WithTimeout(t.Context(), 2*holdTTL+testTimeout)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	var holds []*hold
	for _, when := range []string{"before", "during", "after"} {
		holds = append(holds, &hold{when: when, holder: previous, rival: current}, &hold{when: when, holder: current, rival: previous})
	}

	began := time.Now()
	var taking sync.WaitGroup
	for _, h := range holds {
		taking.Go(func() {
			name := fmt.Sprintf("renewed/%s-%s", h.when, h.holder.name)
			var err error
			h.sequencer, err = output(h.holder.command(ctx, c, "acquire", name, "--ttl", holdTTL.String(), "--reason", "holder"))
			if err != nil {
				t.Error(err)
				return
			}

			running.Go(func() {
				_, h.rivalErr = output(h.rival.command(ctx, c, "acquire", name, "--ttl", "1m", "--wait", "10m", "--reason", "rival"))
				h.rivalDone = time.Now()
			})
		})
	}
	taking.Wait()

	var renewing sync.WaitGroup
	defer renewing.Wait()
	startRenewals := func(when string) {
		for _, h := range holds {
			if h.when != when {
				continue
			}
			renewing.Go(func() {
				h.renewed = time.Now()
				if _, err := output(h.holder.command(ctx, c, "renew", h.sequencer)); err != nil {
					t.Errorf("%v after the holds were taken: %v", time.Since(began), err)
				}
			})
		}
	}

	claims, err := c.etcd.Get(ctx, "fencelock/lock/renewed/before-old/@/", clientv3.WithFirstCreate()...)
	if err != nil || len(claims.Kvs) == 0 {
		t.Fatalf("got %v, %v; want the claim of a hold", claims, err)
	}
	require.Eventually(t, testTimeout, 200*time.Millisecond, "the holds have run down", func() bool {
		lease, err := c.etcd.TimeToLive(ctx, clientv3.LeaseID(claims.Kvs[0].Lease))
		return err == nil && time.Duration(lease.TTL)*time.Second < renewAt
	})

	startRenewals("before")
	renewing.Wait()
	if leader, now := c.awaitLeader(t); leader != first || now != term {
		t.Fatalf("%s leads in term %d, want the new member to have led throughout term %d; is the machine overloaded?",
			leader.peer, now, term)
	}

	startRenewals("during")
	if next := c.moveLeader(t, second); next != term+1 {
		t.Fatalf("the old member leads in term %d, want %d: the lead must pass to it directly from the new member", next, term+1)
	}
	renewing.Wait()

	startRenewals("after")
	renewing.Wait()
	c.moveLeader(t, third) // a leader remembers its own renewals, so only its successor depends on the checkpoints

	running.Wait()
	if leader, _ := c.awaitLeader(t); leader.build != previous {
		t.Errorf("the new member leads again, want an old one to have expired the holds")
	}

	for _, h := range holds {
		lasted := h.rivalDone.Sub(h.renewed).Round(time.Millisecond)
		what := fmt.Sprintf("the hold that the %s client renewed %s the change of leader", h.holder.name, h.when)
		switch {
		case h.rivalErr != nil:
			t.Errorf("%s never passed to its rival: %v", what, h.rivalErr)
		case lasted < holdTTL:
			t.Errorf("%s was granted again after %v, want at least %v", what, lasted, holdTTL)
		default:
			t.Logf("%s lasted %v", what, lasted)
		}
	}
}
