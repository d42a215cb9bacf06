package admission

import (
	"reflect"

	"go.etcd.io/etcd/server/v3/etcdserver"

	"github.com/fencelock/fencelock/cluster/internal/node"
)

// NewWithAlmostFullLeases returns new checks for a *cluster.Member, to which every lease has room for one more key.
func NewWithAlmostFullLeases(member any) Checks {
	n := (*node.Node)(reflect.ValueOf(member).Elem().FieldByName("node").UnsafePointer())
	return New(Config{
		Server:    func() *etcdserver.EtcdServer { return n.Server },
		LeaseKeys: func(int64) int { return maxDeleted - 1 },
		LeaseOf:   func([]byte) int64 { return 0 },
	})
}
