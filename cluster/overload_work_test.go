package cluster

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The name of a lock can make its keys look like those of another namespace.
func TestNewWorkWhateverTheName(t *testing.T) {
	for _, c := range []struct {
		key   string
		lease int64
		want  bool
	}{
		{"fencelock/lock/orders/@/7-0", 7, true},
		{"fencelock/lock/kv/orders/@/7-0", 7, true},
		{"fencelock/kv/orders/@/total", 0, false},
		{"fencelock/kv/lock/orders/@/total", 0, false},
	} {
		put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(c.key), Lease: c.lease}}
		if got := isNewWork(&pb.TxnRequest{Success: []*pb.RequestOp{{Request: put}}}); got != c.want {
			t.Errorf("a put of %s is new work: got %t, want %t", c.key, got, c.want)
		}
	}
}

// Slow reads say nothing about the queue of writes.
func TestOnlyWritesArePending(t *testing.T) {
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{}}}
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{}}}
	s := newShedder(func() uint64 { return 0 }, func() bool { return false })
	for _, c := range []struct {
		name string
		req  any
		want int
	}{
		{"a range", &pb.RangeRequest{}, 0},
		{"a transaction that reads", &pb.TxnRequest{Success: []*pb.RequestOp{read}}, 0},
		{"a transaction that may write", &pb.TxnRequest{Success: []*pb.RequestOp{read}, Failure: []*pb.RequestOp{put}}, 1},
		{"a put", &pb.PutRequest{}, 1},
	} {
		got, _ := s.Unary(t.Context(), c.req, nil, func(context.Context, any) (any, error) {
			pending, _ := s.queue()
			return pending, nil
		})
		if got != c.want {
			t.Errorf("during %s: got %v pending writes, want %d", c.name, got, c.want)
		}
	}
}
