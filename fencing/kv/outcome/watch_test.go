package outcome_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// stoppingMember fails a stream right after its first answer.
type stoppingMember struct {
	grpc.ClientStream
	answered bool
}

func (s *stoppingMember) RecvMsg(m any) error {
	if s.answered {
		return rpctypes.ErrGRPCWatchCanceled
	}
	s.answered = true
	return s.ClientStream.RecvMsg(m)
}

// stoppingClient starts a member, and returns a client whose streams fail after one answer.
func stoppingClient(t *testing.T, members *outcome.Members) *clientv3.Client {
	t.Helper()
	stopping := grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, cc, method, opts...)
		return &stoppingMember{ClientStream: stream}, err
	})
	etcd, err := clientv3.New(clientv3.Config{Endpoints: clustertest.Start(t, 1).Endpoints(), DialOptions: append(members.Options(), stopping), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	return etcd
}

// A member that stops refuses a watch, as it refuses an empty range, and then ends the
// stream. Without strictStream, that deadlocks etcd's client now and then.
func TestWatchRefusedByAStoppingMember(t *testing.T) {
	members := outcome.NewMembers(0)
	etcd := stoppingClient(t, members)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for i := range 100 {
		r := <-etcd.Watch(ctx, "b", clientv3.WithRange("a"))
		if err := r.Err(); err == nil || !strings.Contains(err.Error(), "range is empty") {
			t.Fatalf("watch %d: got %v, want the member's refusal", i, err)
		}
	}
	etcd.Close() // not deferred: after a deadlock, it never returns
}

// A standby watch that was confirmed starts again soon after its stream fails. The pause of
// 10 s is only for a member that does not confirm it.
func TestStandbyWatchStartsAgainSoon(t *testing.T) {
	members := outcome.NewMembers(0)
	etcd := stoppingClient(t, members)
	defer etcd.Close()
	late := members.StandbyWatch(t.Context(), etcd, "a")
	for _, what := range []string{"the first watch", "its failure", "the second watch"} {
		select {
		case <-late:
		case <-time.After(8 * time.Second):
			t.Fatalf("no report of %s within 8 s", what)
		}
	}
}
