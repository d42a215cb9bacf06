package queue

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// watchedMember is a ClaimWatcher with a simulated member, for a synctest bubble.
type watchedMember struct {
	*ClaimWatcher
	t *testing.T

	state  sync.Mutex
	claims map[string]bool
	latest *watchStream
}

// watchStream is a stream of watches to a watchedMember.
type watchStream struct {
	grpc.ClientStream
	member    *watchedMember
	ctx       context.Context
	fail      context.CancelFunc
	responses chan *pb.WatchResponse
	keys      map[int64]string
}

func startClaimWatcher(t *testing.T) *watchedMember {
	m := &watchedMember{t: t, claims: map[string]bool{}}
	options := []grpc.DialOption{grpcfault.RefuseStream(), grpc.WithChainUnaryInterceptor(m.call), grpc.WithChainStreamInterceptor(m.open)}
	c := require.Must(conn.Dial(conn.Config{Endpoints: []string{"member:1"}, DialOptions: options, Timeout: time.Minute}))(t)
	t.Cleanup(c.Close)

	m.ClaimWatcher = NewClaimWatcher(c)
	go m.Run(t.Context())
	return m
}

func (m *watchedMember) call(_ context.Context, _ string, req, reply any, _ *grpc.ClientConn,
	_ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
	m.state.Lock()
	defer m.state.Unlock()

	if resp, ok := reply.(*pb.TxnResponse); ok {
		for _, op := range req.(*pb.TxnRequest).Success {
			found := &pb.ResponseOp_ResponseRange{ResponseRange: new(pb.RangeResponse)}
			if m.claims[string(op.GetRequestRange().Key)] {
				found.ResponseRange.Kvs = []*mvccpb.KeyValue{{CreateRevision: claimToken}}
			}
			resp.Responses = append(resp.Responses, &pb.ResponseOp{Response: found})
		}
	}
	return nil
}

func (m *watchedMember) open(ctx context.Context, _ *grpc.StreamDesc, _ *grpc.ClientConn, _ string,
	_ grpc.Streamer, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	m.state.Lock()
	defer m.state.Unlock()

	m.latest = &watchStream{member: m, responses: make(chan *pb.WatchResponse, 10), keys: map[int64]string{}}
	m.latest.ctx, m.latest.fail = context.WithCancel(ctx)
	return m.latest, nil
}

func (s *watchStream) SendMsg(message any) error {
	s.member.state.Lock()
	defer s.member.state.Unlock()

	req := message.(*pb.WatchRequest)
	if create := req.GetCreateRequest(); create != nil {
		s.keys[create.WatchId] = string(create.Key)
		s.responses <- &pb.WatchResponse{WatchId: create.WatchId, Created: true}
	} else {
		delete(s.keys, req.GetCancelRequest().WatchId)
		s.responses <- &pb.WatchResponse{WatchId: req.GetCancelRequest().WatchId, Canceled: true}
	}
	return nil
}

func (s *watchStream) RecvMsg(message any) error {
	select {
	case resp := <-s.responses:
		proto.Merge(message.(*pb.WatchResponse), resp)
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

// claimToken is the token of all claims at a watchedMember.
const claimToken = 5

// hold puts a claim, and monitors it.
func (m *watchedMember) hold(key string) (id int64, gone *atomic.Bool) {
	m.state.Lock()
	defer m.state.Unlock()

	m.claims[key] = true
	gone = new(atomic.Bool)
	return m.Add(Entry{Key: key, Token: claimToken}, func() { gone.Store(true) }), gone
}

// deleteSilently deletes a claim without an event.
func (m *watchedMember) deleteSilently(key string) {
	m.state.Lock()
	defer m.state.Unlock()
	delete(m.claims, key)
}

// wantWatched lets some time pass, checks which keys are watched then, and returns the latest stream.
func (m *watchedMember) wantWatched(after time.Duration, want ...string) *watchStream {
	m.t.Helper()
	time.Sleep(after)
	synctest.Wait()
	m.state.Lock()
	defer m.state.Unlock()

	var got []string
	open := m.latest != nil && m.latest.ctx.Err() == nil
	if open {
		got = slices.Sorted(maps.Values(m.latest.keys))
	}
	if !slices.Equal(got, want) || open != (len(want) > 0) {
		m.t.Fatalf("got an open stream: %t, with watches on %q; want watches on %q", open, got, want)
	}
	return m.latest
}

func TestWatchesFollowTheClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startClaimWatcher(t)
		for range 3 {
			short, _ := m.hold("short")
			m.Remove(short)
			m.wantWatched(2 * watchDelay)

			// The second claim is still too young when the first one is due.
			a, _ := m.hold("a")
			time.Sleep(watchDelay / 2)
			b, _ := m.hold("b")
			m.wantWatched(2*watchDelay, "a", "b")

			m.Remove(a)
			m.wantWatched(2*watchDelay, "b")

			m.Remove(b)
			m.wantWatched(2 * watchDelay)
		}
	})
}

func TestShortLocksDoNotPostponeAWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startClaimWatcher(t)
		m.hold("long")
		for range 10 {
			short, _ := m.hold("short")
			time.Sleep(watchDelay / 5)
			m.Remove(short)
		}
		m.wantWatched(0, "long")
	})
}

// Each time the stream is replaced, the claims are watched and read again, so a deletion in between is not missed.
func TestClaimsAreCheckedOnEveryNewStream(t *testing.T) {
	for name, end := range map[string]func(*watchStream){
		"failure": func(s *watchStream) { s.fail() },
		"move":    func(s *watchStream) { s.member.conn.Failover(s.member.conn.Generation()) },
	} {
		synctest.Test(t, func(t *testing.T) {
			m := startClaimWatcher(t)
			_, keptIsGone := m.hold("kept")
			for i := range 4 {
				id, gone := m.hold("broken")
				stream := m.wantWatched(2*watchDelay, "broken", "kept")

				m.deleteSilently("broken")
				end(stream)
				m.wantWatched(reopenPause*3/2, "broken", "kept")
				if !gone.Load() || keptIsGone.Load() {
					t.Fatalf("%s %d: got a report of the broken claim: %t, and of the other: %t; want true and false",
						name, i, gone.Load(), keptIsGone.Load())
				}
				m.Remove(id)
			}
		})
	}
}

// Keys are reused, and a member that is behind reports the deletion of the previous claim with the same key.
func TestDeletionOfAnEarlierClaimIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startClaimWatcher(t)
		id, gone := m.hold("key")
		stream := m.wantWatched(2*watchDelay, "key")

		for _, revision := range []int64{claimToken - 1, claimToken + 1} {
			deletion := &mvccpb.Event{Type: clientv3.EventTypeDelete, Kv: &mvccpb.KeyValue{ModRevision: revision}}
			stream.responses <- &pb.WatchResponse{WatchId: id, Events: []*mvccpb.Event{deletion}}
			synctest.Wait()
			if got, want := gone.Load(), revision > claimToken; got != want {
				t.Errorf("after a deletion at revision %d: got a report: %t, want %t", revision, got, want)
			}
		}
	})
}
