package lease

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// A member that refuses one renewal ends the stream of the whole batch. The other leases are renewed all the same,
// however many are refused, and wherever those are in the batch.
func TestRefusalCostsOnlyItsOwnLease(t *testing.T) {
	const size, ttl = 5, 10 * time.Minute
	cluster := clustertest.Start(t, 1)
	etcd, ctx := cluster.Client(t), t.Context()
	must := func(_ any, err error) { require.NoError(t, err) }

	leases := map[string][]clientv3.LeaseID{}
	for _, owner := range []string{"ann", "root"} {
		for i := range size {
			id := require.Must(etcd.Grant(ctx, int64(ttl.Seconds())))(t).ID
			must(etcd.Put(ctx, fmt.Sprint(owner, "/", i), "", clientv3.WithLease(id)))
			leases[owner] = append(leases[owner], id)
		}
		must(etcd.UserAdd(ctx, owner, "secret"))
		must(etcd.RoleAdd(ctx, owner))
		must(etcd.UserGrantRole(ctx, owner, owner))
	}
	must(etcd.RoleGrantPermission(ctx, "ann", "ann/", "ann0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(etcd.AuthEnable(ctx))

	login := conn.Config{Endpoints: cluster.Endpoints(), Username: "ann", Password: "secret", Timeout: time.Minute}
	ann := require.Must(conn.Dial(login))(t)
	defer ann.Close()

	for refused := range 1 << size { // a bit for each place in the batch
		ids := make([]clientv3.LeaseID, size)
		want := make([]renewal, size)
		for i := range size {
			ids[i], want[i] = leases["ann"][i], renewal{ttl: ttl}
			if refused&(1<<i) != 0 {
				ids[i], want[i] = leases["root"][i], renewal{err: rpctypes.ErrPermissionDenied}
			}
		}

		for i, got := range renewAll(ctx, ann, ids, noReserve) {
			if got.ttl != want[i].ttl || !errors.Is(got.err, want[i].err) {
				t.Errorf("refusals %05b, lease %d: got %v and %v, want %v and %v", refused, i, got.ttl, got.err, want[i].ttl, want[i].err)
			}
		}
	}
}
