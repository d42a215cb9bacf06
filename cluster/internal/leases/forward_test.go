package leases

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/peer"
)

type userKey struct{}

func newForwarder() *forwarder {
	return &forwarder{user: func(ctx context.Context) string { return ctx.Value(userKey{}).(string) }}
}

// from returns the context of a user's request on the connection with this port.
func from(t *testing.T, user string, port int) context.Context {
	return peer.NewContext(context.WithValue(t.Context(), userKey{}, user), &peer.Peer{Addr: &net.TCPAddr{Port: port}})
}

// stuckLeader answers no renewal, and counts those that have reached it.
type stuckLeader struct{ reached atomic.Int64 }

func (l *stuckLeader) renew(ctx context.Context) (int64, error) {
	l.reached.Add(1)
	<-ctx.Done()
	return 0, ctx.Err()
}

func answerRenewal(context.Context) (int64, error) { return 1, nil }

// A renewal that had to wait for the stuck ones would deadlock the test.
func TestStuckRenewalsLeavePlaces(t *testing.T) {
	for name, c := range map[string]struct {
		connections, places int
		otherUser           string
		otherPort           int
	}{
		"of one client":          {1, maxForwardedByClient, "a", 999},
		"of one user":            {50, maxForwardedByUser, "b", 999},
		"on a shared connection": {1, maxForwardedByClient, "b", 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, leader := newForwarder(), new(stuckLeader)
				for i := range 1000 {
					go func() { _, _ = f.forward(from(t, "a", i%c.connections), nil, leader.renew) }()
				}
				synctest.Wait()
				if got := leader.reached.Load(); got != int64(c.places) {
					t.Errorf("got %d renewals at the leader, want %d", got, c.places)
				}

				if _, err := f.forward(from(t, c.otherUser, c.otherPort), nil, answerRenewal); err != nil {
					t.Errorf("another renewal: got %v, want an answer", err)
				}
			})
		})
	}
}

// A leader that hangs keeps all places, until it has a successor.
func TestNewLeaderEndsForwardedRenewals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const renewals = 1000
		f := newForwarder()
		leader := new(stuckLeader)
		newLeader := make(chan struct{})
		var failed atomic.Int64

		for i := range renewals {
			go func() {
				if _, err := f.forward(from(t, fmt.Sprint("user", i), i), newLeader, leader.renew); err != nil {
					failed.Add(1)
				}
			}()
		}
		synctest.Wait()
		if got := leader.reached.Load(); got != maxForwarded {
			t.Errorf("got %d renewals at the leader, want %d", got, maxForwarded)
		}

		close(newLeader)
		synctest.Wait()
		if got := failed.Load(); got != renewals {
			t.Errorf("after the election: got %d renewals that have ended, want %d", got, renewals)
		}
	})
}

// All places are free again after renewals have ended, whether they were at the leader or in one of the queues.
func TestEndedRenewalsGiveTheirPlacesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newForwarder()
		fill := func(when string, newLeader <-chan struct{}) {
			leader := new(stuckLeader)
			for port, user := range []string{"a", "a", "b"} {
				ctx, cancel := context.WithTimeout(from(t, user, port), time.Second)
				t.Cleanup(cancel)
				for range maxForwarded {
					go func() { _, _ = f.forward(ctx, newLeader, leader.renew) }()
				}

				synctest.Wait()
				want := []int64{maxForwardedByClient, maxForwardedByUser, maxForwarded}[port]
				if got := leader.reached.Load(); got != want {
					t.Fatalf("%s, with %d clients: got %d renewals at the leader, want %d", when, port+1, got, want)
				}
			}
		}

		newLeader := make(chan struct{})
		fill("at first", newLeader)

		close(newLeader)
		synctest.Wait()
		fill("after an election", nil)

		time.Sleep(time.Minute)
		fill("after the clients have given up", nil)

		time.Sleep(time.Minute)
		_, _ = f.forward(from(t, "a", 0), nil, answerRenewal)
		_, _ = f.forward(from(t, "a", 0), nil, func(context.Context) (int64, error) { return 0, errors.New("gone") })
		fill("after an answer and an error", nil)
	})
}
