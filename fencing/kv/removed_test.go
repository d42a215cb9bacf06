package kv_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/require"
)

// removeFence deletes the guard's fence and its notes, as the members do once the lock is unused.
func (s *store) removeFence() {
	s.t.Helper()
	_, err := s.etcd.Delete(s.ctx(), s.space.Fence(guard), clientv3.WithPrefix())
	require.NoError(s.t, err)
}

// A duplicate of a service's write is applied. Before the original arrives, the claim ends and
// the fence is removed, together with the evidence. The service is never told that its write
// was refused.
func TestAppliedWriteWhoseFenceIsRemoved(t *testing.T) {
	nothing := func(*store, claim) {}
	write := func(s *store, c claim) { mustPut(s.t, c.bare(), "other", "") }
	writeAsNext := func(s *store, _ claim) { write(s, s.hold()) }
	compact := func(s *store, _ claim) {
		_, err := s.etcd.Compact(s.ctx(), s.revision())
		require.NoError(s.t, err)
	}
	for name, c := range map[string]struct {
		before, behind, after func(*store, claim) // before the write, right behind it, and after the removal
		want                  error
	}{
		"first write":                {nothing, nothing, nothing, nil},
		"later write":                {write, nothing, nothing, nil},
		"followed by another":        {nothing, write, nothing, nil},
		"the fence is there again":   {write, nothing, writeAsNext, nil},
		"first write, no history":    {nothing, nothing, compact, fencing.ErrUncertain},
		"later write, no history":    {write, nothing, compact, fencing.ErrUncertain},
		"first write, and new fence": {nothing, nothing, writeAsNext, nil},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, 1)
			earlier := s.hold() // its write is in the history of the writer's key
			write(s, earlier)
			earlier.end()
			s.removeFence()
			a := s.hold()
			c.before(s, a)
			var once sync.Once
			duplicate := func(ctx context.Context, method string, req, reply any,
				conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
				if txn, ok := req.(*pb.TxnRequest); ok && len(txn.Compare) > 0 {
					once.Do(func() {
						if err := invoke(s.ctx(), method, proto.Clone(txn), &pb.TxnResponse{}, conn, opts...); err != nil {
							t.Error(err)
						}
						c.behind(s, a)
						a.end()
						s.removeFence()
						c.after(s, a)
					})
				}
				return invoke(ctx, method, req, reply, conn, opts...)
			}
			options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(duplicate)}
			etcd, err := clientv3.New(clientv3.Config{Endpoints: s.cluster.Endpoints(), DialOptions: options})
			require.NoError(t, err)
			defer etcd.Close()
			_, err = handles()["bare"](a, etcd).Put(t.Context(), "k", []byte("applied"))
			if !errors.Is(err, c.want) || errors.Is(err, fencing.ErrNotHeld) || s.value("k") != "applied" {
				t.Errorf("got %v and the value %q, want %v and \"applied\"", err, s.value("k"), c.want)
			}
		})
	}
}

// A write that expects no fence is late, and there is no fence again when it arrives.
func TestLateWriteAfterTheFenceIsRemoved(t *testing.T) {
	s, w := newStore(t, 1), &wire{}
	a := s.hold()
	service := handles()["bare"](a, w.connect(t, s.cluster.Endpoints()))
	mustGet(t, service, "k")
	w.hold(1)
	mustPut(t, service, "k", "1")
	_, err := service.Delete(t.Context(), "k")
	require.NoError(t, err)
	a.end()
	s.removeFence()
	s.hold()
	if w.land(t) {
		t.Error("the late write was applied")
	}
	if _, err := service.Put(t.Context(), "k", nil); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("a new write: got %v, want ErrStale", err)
	}
}
