package conn

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// stoppingMember fails a stream after its first answer, as soon as beforeFailure has returned.
type stoppingMember struct {
	grpc.ClientStream
	beforeFailure func()
	answered      bool
}

func (s *stoppingMember) RecvMsg(m any) error {
	if s.answered {
		s.beforeFailure()
		return rpctypes.ErrGRPCWatchCanceled
	}
	s.answered = true
	return s.ClientStream.RecvMsg(m)
}

// dialStopping starts a member, and returns a connection whose streams fail after one answer.
func dialStopping(t *testing.T, beforeFailure func()) *Conn {
	t.Helper()
	stopping := func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
		open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, cc, method, opts...)
		return &stoppingMember{ClientStream: stream, beforeFailure: beforeFailure}, err
	}

	c := &Conn{config: Config{Endpoints: clustertest.Start(t, 1).Endpoints()}}
	settings, err := c.etcdConfig()
	require.NoError(t, err)
	settings.DialOptions = append(settings.DialOptions, grpc.WithChainStreamInterceptor(stopping))
	c.Etcd, err = clientv3.New(settings)
	require.NoError(t, err)
	return c
}

// A member that is stopping refuses a watch, and then ends the stream. Without strictStream, that
// sometimes deadlocks etcd's client. The test provokes the refusal by watching an empty range.
func TestWatchRefusedByAStoppingMember(t *testing.T) {
	c := dialStopping(t, func() {})
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()

	for i := range 100 {
		r := <-c.Etcd.Watch(ctx, "b", clientv3.WithRange("a"))
		if err := r.Err(); err == nil || !strings.Contains(err.Error(), "range is empty") {
			t.Fatalf("watch %d: got %v, want the member's refusal", i, err)
		}
	}
	c.Etcd.Close() // not deferred: after a deadlock, it never returns
}

// A standby watch that was confirmed starts again soon after its stream fails. The pause of
// 10 s is only for a member that does not confirm it.
func TestStandbyWatchStartsAgainSoon(t *testing.T) {
	// If the stream failed at once, etcd's client could drop the confirmation that it has buffered.
	reported, confirm := context.WithCancel(t.Context())
	c := dialStopping(t, func() { <-reported.Done() })
	defer c.Etcd.Close()
	defer confirm()

	late := make(chan struct{}, 1)
	c.standbyWatch(t.Context(), Watched{}, "a", late)
	for _, what := range []string{"the first watch", "its failure", "the second watch"} {
		select {
		case <-late:
			confirm()
		case <-time.After(8 * time.Second):
			t.Fatalf("no report of %s within 8 s", what)
		}
	}
}

// quietWatcher confirms every watch at revision 7, and then reports nothing.
type quietWatcher struct {
	clientv3.Watcher
	open atomic.Int64
}

func (w *quietWatcher) Watch(ctx context.Context, _ string, _ ...clientv3.OpOption) clientv3.WatchChan {
	events := make(chan clientv3.WatchResponse, 1)
	events <- clientv3.WatchResponse{Created: true, Header: &pb.ResponseHeader{Revision: 7}}
	w.open.Add(1)
	context.AfterFunc(ctx, func() {
		w.open.Add(-1)
		close(events)
	})
	return events
}

// A quiet watch outlasts the wait for its confirmation. The polls go on, and do not trust the revision of an old event.
// Afterwards, only the watch that keeps the stream open is left, for a while.
func TestQuietWatchKeepsPolling(t *testing.T) {
	for _, endpoints := range [][]string{{"a:1"}, {"a:1", "b:1"}} {
		synctest.Test(t, func(t *testing.T) {
			c := dialFake(t, nil)
			c.Etcd.SetEndpoints(endpoints...)
			watcher := &quietWatcher{Watcher: c.Etcd.Watcher}
			c.Etcd.Watcher = watcher

			watched := Watched{Keys: []string{"key"}, Poll: time.Second}
			for round := range 2 {
				var got []int64
				want := []int64{7, 0, 0, 0, 0}
				err := c.WaitForChange(within(t.Context(), t, time.Hour), watched, func(since int64) (bool, error) {
					got = append(got, since)
					return len(got) == len(want), nil
				})
				if err != nil || !slices.Equal(got, want) {
					t.Fatalf("wait %d: got %v after reads at %v, want nil after %v", round, err, got, want)
				}

				for _, want := range []int64{1, 0} {
					synctest.Wait()
					if got := watcher.open.Load(); got != want {
						t.Errorf("after wait %d: got %d open watches, want %d", round, got, want)
					}
					time.Sleep(keepTime)
				}
			}
		})
	}
}

// The extra poll happens once. After that, the waiter returns to its usual interval.
func TestExtraPollIsNotRepeated(t *testing.T) {
	w := Watched{Poll: time.Minute, PollAt: time.Now().Add(-time.Second)}
	if got := w.nextPoll(); got < w.Poll {
		t.Errorf("got the next poll in %v, want at least %v", got, w.Poll)
	}
}

// A plain etcd may refuse new watches on an old stream with a login, so such a stream is kept only on our members.
func TestWatchStreamWithALoginIsKeptOnlyOnMembers(t *testing.T) {
	for onMembers, want := range map[bool]int64{true: 1, false: 0} {
		synctest.Test(t, func(t *testing.T) {
			c := dialFake(t, nil)
			c.grantedByMember.Store(onMembers)
			c.Etcd.Username = "clerk"
			watcher := &quietWatcher{Watcher: c.Etcd.Watcher}
			c.Etcd.Watcher = watcher

			watched := Watched{Keys: []string{"key"}, Poll: time.Second}
			err := c.WaitForChange(t.Context(), watched, func(int64) (bool, error) { return true, nil })
			synctest.Wait()
			if got := watcher.open.Load(); err != nil || got != want {
				t.Errorf("on members: %t: got %v and %d open watches, want nil and %d", onMembers, err, got, want)
			}
		})
	}
}
