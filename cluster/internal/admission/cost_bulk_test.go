//go:build long && (!race || release)

package admission_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestReadsAreBounded(t *testing.T) {
	m := startMember(t).withUsers()
	mib := strings.Repeat("x", 1<<20)
	for i := range 70 {
		_, err := m.kv().Put(m.ann, fmt.Sprintf("ann/big/%02d", i), mib)
		require.NoError(t, err)
	}

	all, one := clientv3.WithPrefix(), clientv3.OpGet("ann/big/00")
	times := func(n int, op clientv3.Op) []clientv3.Op { return slices.Repeat([]clientv3.Op{op}, n) }
	then := func(ops ...clientv3.Op) clientv3.Op { return clientv3.OpTxn(nil, ops, nil) }
	compareAll := clientv3.Compare(clientv3.Version("ann/big/"), ">", 0).WithPrefix()

	for _, c := range []struct {
		name string
		op   clientv3.Op
		want error
	}{
		{"a page", clientv3.OpGet("ann/big/", all, clientv3.WithLimit(3)), nil},
		{"a count", clientv3.OpGet("ann/big/", all, clientv3.WithCountOnly()), nil},
		{"many small reads", then(times(100, clientv3.OpGet("ann/small"))...), nil},
		{"many walks of one range", then(times(100, clientv3.OpDelete("ann/small/", all))...), rpctypes.ErrRequestTooLarge},
		{"everything", clientv3.OpGet("ann/big/", all), rpctypes.ErrRequestTooLarge},
		{"the oldest of everything", clientv3.OpGet("ann/big/", clientv3.WithFirstCreate()...), rpctypes.ErrRequestTooLarge},
		{"a compare of everything", clientv3.OpTxn([]clientv3.Cmp{compareAll}, nil, nil), rpctypes.ErrRequestTooLarge},
		{"a delete that returns everything", clientv3.OpDelete("ann/big/", all, clientv3.WithPrevKV()), rpctypes.ErrRequestTooLarge},
		{"ten values seven times", then(times(7, clientv3.OpGet("ann/big/0", all))...), rpctypes.ErrRequestTooLarge},
		{"one value many times", then(times(10, then(times(10, one)...))...), rpctypes.ErrRequestTooLarge},
		{
			"at a revision yet to come",
			then(times(100, clientv3.OpGet("ann/big/00", clientv3.WithRev(1<<60)))...),
			rpctypes.ErrRequestTooLarge,
		},
		{
			"a key yet to be written, very often",
			then(times(20, then(times(20, clientv3.OpGet("ann/new"))...))...),
			rpctypes.ErrRequestTooLarge,
		},
		{
			"its own put many times",
			then(clientv3.OpPut("ann/new", mib), then(times(100, clientv3.OpGet("ann/new"))...)),
			rpctypes.ErrRequestTooLarge,
		},
	} {
		_, err := m.kv().Do(m.ann, c.op)
		m.wantErr(c.name, err, c.want)
	}

	elections := v3electionpb.NewElectionClient(m.conn)
	name := []byte("ann/big")
	_, err := elections.Leader(m.ann, &v3electionpb.LeaderRequest{Name: name})
	m.wantErr("the leader of everything", err, rpctypes.ErrRequestTooLarge)
	_, err = elections.Campaign(m.ann, &v3electionpb.CampaignRequest{Name: name, Lease: 1})
	m.wantErr("a campaign behind everything", err, rpctypes.ErrRequestTooLarge)
	_, err = v3lockpb.NewLockClient(m.conn).Lock(m.ann, &v3lockpb.LockRequest{Name: name, Lease: 1})
	m.wantErr("a lock behind everything", err, rpctypes.ErrRequestTooLarge)
	leaders, err := elections.Observe(m.ann, &v3electionpb.LeaderRequest{Name: name})
	require.NoError(t, err)
	_, err = leaders.Recv()
	m.wantErr("the leaders of everything", err, rpctypes.ErrRequestTooLarge)

	_, err = m.kv().Get(m.root, "ann/big/", all)
	m.wantErr("root reads everything once", err, nil)
	_, err = m.kv().Do(m.root, then(times(100, one)...))
	m.wantErr("root reads one value many times", err, rpctypes.ErrRequestTooLarge)
}
