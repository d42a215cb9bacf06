package conn

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// A client that writes moves to the leader, and again after the leadership has been handed over.
func TestWritesFollowTheLeader(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 3)
	c := newConn(t, Config{Endpoints: members.Endpoints()})

	ctx, cancel := context.WithCancel(t.Context())
	var following sync.WaitGroup
	defer following.Wait()
	defer cancel()
	following.Go(func() { c.FollowLeader(ctx) })

	writeUntilAtLeader := func() {
		require.Eventually(t, time.Minute, 20*time.Millisecond, "the leader answers a write", func() bool {
			attempt := c.attempt(ctx, c.Generation(), 0)
			resp, err := c.Write(ctx, "put", putOf("key", ""))
			if err != nil {
				return false
			}
			c.NoteMember(attempt, resp.Header) // as a renewal does
			return c.leader.Load() != nil && resp.Header.MemberId == members.Members[members.Leader(ctx)].ID()
		})
	}
	writeUntilAtLeader()

	old := members.Leader(ctx)
	_, err := members.MemberClient(t, old).MoveLeader(ctx, members.Members[(old+1)%3].ID())
	require.NoError(t, err)
	writeUntilAtLeader()
}

// Watches stay where they are after an election, but follow the renewals to another member.
func TestOnlyAnotherMemberIsAMove(t *testing.T) {
	c := &Conn{streams: new(txnStreams)}
	attempt, moved := c.attempt(t.Context(), 0, 0), c.UntilMove()
	for _, answer := range []struct {
		header *pb.ResponseHeader
		moves  bool
	}{
		{&pb.ResponseHeader{MemberId: 1, RaftTerm: 1}, false},
		{&pb.ResponseHeader{MemberId: 1, RaftTerm: 2}, false},
		{&pb.ResponseHeader{MemberId: 2, RaftTerm: 2}, true},
	} {
		c.NoteMember(attempt, answer.header)
		if got := wait.Closed(moved.Done()); got != answer.moves {
			t.Errorf("after an answer with %v: moved: got %t, want %t", answer.header, got, answer.moves)
		}
	}
}

// Every move is signaled once, and forgets what was known about the member that the client has left.
func TestEveryMoveStartsAfresh(t *testing.T) {
	c := &Conn{streams: new(txnStreams)}
	for generation := range int64(3) {
		moved := c.UntilMove()
		header := &pb.ResponseHeader{MemberId: uint64(generation + 1)}
		c.leader.Store(new(memberOf(header)))
		c.NoteMember(c.attempt(t.Context(), generation, 0), header)

		// A late answer and a late failure of the previous member change nothing.
		c.NoteMember(c.attempt(t.Context(), generation-1, 0), &pb.ResponseHeader{MemberId: 99})
		c.Failover(generation - 1)
		if wait.Closed(moved.Done()) {
			t.Fatalf("generation %d: got a signal before the move, want none", generation)
		}

		c.Failover(generation)
		if signaled, leader := wait.Closed(moved.Done()), c.leader.Load(); !signaled || leader != nil {
			t.Fatalf("generation %d: got a signal: %t, leader %v; want true, nil", generation, signaled, leader)
		}
	}
}

// The pause before a lookup does not grow from one election to the next, and a client that stops writing stops looking.
func TestEveryNewLeaderIsFoundAsSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var leader, lookups atomic.Uint64
		c := dialFake(t, func(ctx context.Context, reply any) error {
			lookups.Add(1)
			resp := reply.(*pb.StatusResponse)
			resp.Header = &pb.ResponseHeader{ClusterId: 1, MemberId: uint64(destination(ctx, 2))}
			resp.Leader = leader.Load()
			return nil
		})
		go c.FollowLeader(t.Context())

		for election := range uint64(8) {
			leader.Store(election % 2)
			c.leader.Store(nil)
			c.findLeaderIfUnknown()

			time.Sleep(minLookupPause * 3 / 2)
			if got, want := uint64(c.Generation()%2), leader.Load(); got != want {
				t.Fatalf("after election %d: got member %d, want %d", election, got, want)
			}
		}

		lookups.Store(0)
		time.Sleep(time.Minute)
		if got := lookups.Load(); got != 0 {
			t.Errorf("got %d requests in an idle minute, want none", got)
		}
	})
}
