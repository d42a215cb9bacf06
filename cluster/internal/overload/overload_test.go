package overload

import (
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
