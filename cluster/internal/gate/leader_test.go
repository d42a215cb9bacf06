package gate

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/pkg/v3/notify"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/internal/wait"
)

// put sends a write that takes d through g, and returns a channel with the result.
func put(g *Gate, d time.Duration) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := g.Unary(context.Background(), &pb.PutRequest{}, nil, func(ctx context.Context, _ any) (any, error) {
			select {
			case <-time.After(d):
				return nil, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		done <- err
	}()
	return done
}

// Requests wait for an election. If there is no leader after that, running requests end
// with an unknown outcome and new ones are refused, until there is a leader again.
func TestGateWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const grace = 1500 * time.Millisecond // for an election timeout of 1 s
		g := New(time.Second)
		g.Open(1, nil)
		var leaderless atomic.Bool
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		core, seen := observer.New(zap.WarnLevel)
		go g.WatchLeader(ctx, 100*time.Millisecond, zap.New(core), func() bool { return !leaderless.Load() })

		synctest.Wait() // it has checked once

		began := time.Now()
		leaderless.Store(true)
		inside := put(g, time.Minute)
		<-time.After(200 * time.Millisecond)
		held := put(g, 0)
		if err := <-held; !errors.Is(err, admission.ErrNotAdmitted) || time.Since(began) < grace {
			t.Errorf("a write without a leader: got %v after %v, want a refusal after %v", err, time.Since(began), grace)
		}
		if err := <-inside; !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			t.Errorf("the write inside: got %v, want ErrGRPCNoLeader", err)
		}

		began = time.Now()
		if err := <-put(g, 0); !errors.Is(err, admission.ErrNotAdmitted) || time.Since(began) != leaderlessDelay {
			t.Errorf("the next write: got %v after %v, want a refusal after %v", err, time.Since(began), leaderlessDelay)
		}
		if err := <-call(g, t.Context(), 0); err != nil {
			t.Errorf("a request that needs no leader: %v", err)
		}

		leaderless.Store(false)
		<-time.After(200 * time.Millisecond)
		if err := <-put(g, 3*grace); err != nil {
			t.Errorf("with a leader again: %v", err)
		}

		leaderless.Store(true) // the election is over in time
		<-time.After(200 * time.Millisecond)
		held = put(g, 0)
		<-time.After(time.Second)
		leaderless.Store(false)
		if err := <-held; err != nil {
			t.Errorf("a write during an election: %v", err)
		}

		if seen.Len() != 2 || seen.FilterMessageSnippet("no majority").Len() != 1 {
			t.Errorf("logged %v, want one loss of the majority and its return", seen.All())
		}
	})
}

// electingServer is a Server whose elections a test announces, and which takes applyTime to catch up after each.
type electingServer struct {
	*notify.Notifier
	applyTime time.Duration
}

func (s electingServer) LeaderChangedNotify() <-chan struct{} { return s.Receive() }

func (s electingServer) LinearizableReadNotify(ctx context.Context) error {
	wait.Sleep(ctx, s.applyTime)
	return ctx.Err()
}

// After each election, the gate ends the requests that began before it, once they have had time to be
// committed and applied. It leaves later ones alone.
func TestGateEndsLostRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const heartbeat, applyTime = 100 * time.Millisecond, 3 * time.Second
		g := New(time.Second)
		g.Open(1, nil)
		server := electingServer{notify.NewNotifier(), applyTime}
		go g.EndLostRequests(t.Context(), heartbeat, server)

		for range 2 {
			lost, slow := put(g, time.Hour), put(g, applyTime+heartbeat/2)
			synctest.Wait()
			server.Notify()
			synctest.Wait()
			later := put(g, time.Minute)

			if err := <-lost; !errors.Is(err, rpctypes.ErrGRPCTimeoutDueToLeaderFail) {
				t.Errorf("a lost write: got %v, want ErrGRPCTimeoutDueToLeaderFail", err)
			}
			if err := <-slow; err != nil {
				t.Errorf("a write that the new leader has committed: %v", err)
			}
			if err := <-later; err != nil {
				t.Errorf("a write after the election: %v", err)
			}
		}
	})
}

// Each loss of the leader gets the whole grace period, and ends the writes that are running.
func TestGateLosesItsLeaderRepeatedly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(time.Second)
		g.Open(1, nil)
		var leaderless atomic.Bool
		go g.WatchLeader(t.Context(), 100*time.Millisecond, zap.NewNop(), func() bool { return !leaderless.Load() })

		for loss := range 3 {
			leaderless.Store(false)
			time.Sleep(time.Minute)
			inside := put(g, time.Minute)
			synctest.Wait()

			began := time.Now()
			leaderless.Store(true)
			if err := <-inside; !errors.Is(err, rpctypes.ErrGRPCNoLeader) || time.Since(began) != g.leader.grace {
				t.Errorf("loss %d: got %v after %v, want ErrGRPCNoLeader after %v",
					loss, err, time.Since(began), g.leader.grace)
			}
		}
	})
}

// A second election takes place while the member is still catching up after the first.
func TestGateMissesNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(time.Second)
		g.Open(1, nil)
		server := electingServer{notify.NewNotifier(), 3 * time.Second}
		go g.EndLostRequests(t.Context(), 100*time.Millisecond, server)

		var writes []<-chan error
		for range 2 {
			writes = append(writes, put(g, time.Hour))
			synctest.Wait()
			server.Notify()
			time.Sleep(time.Second)
		}

		for i, lost := range writes {
			if err := <-lost; !errors.Is(err, rpctypes.ErrGRPCTimeoutDueToLeaderFail) {
				t.Errorf("the write before election %d: got %v, want ErrGRPCTimeoutDueToLeaderFail", i+1, err)
			}
		}
	})
}
