//go:build long && (!race || release)

package admission_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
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
		{"everything, in a transaction", then(clientv3.OpGet("ann/big/", all)), rpctypes.ErrRequestTooLarge},
		{"everything, beside a put", then(clientv3.OpPut("ann/new", ""), clientv3.OpGet("ann/big/", all)), rpctypes.ErrRequestTooLarge},
		{"all keys", clientv3.OpGet("ann/big/", all, clientv3.WithKeysOnly()), nil},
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
		_, err = m.kv().Do(m.root, c.op)
		m.wantErr(c.name+", as root", err, c.want)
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

	parts, err := pb.NewKVClient(m.conn).RangeStream(m.root, &pb.RangeRequest{Key: []byte("ann/big/"), RangeEnd: []byte("ann/big0")})
	require.NoError(t, err)
	_, err = parts.Recv()
	m.wantErr("a stream of everything", err, rpctypes.ErrRequestTooLarge)

	// A client can lower the limit, but not raise it.
	for _, c := range []struct {
		limit  string
		values int64
		want   error
	}{
		{"4194304", 3, nil},
		{"4194304", 5, rpctypes.ErrRequestTooLarge},
		{"1000000000", 70, rpctypes.ErrRequestTooLarge},
		{"-1", 5, nil},
		{"much", 70, rpctypes.ErrRequestTooLarge},
	} {
		ctx := metadata.AppendToOutgoingContext(m.root, keys.ReadLimit, c.limit)
		_, err := m.kv().Get(ctx, "ann/big/", all, clientv3.WithLimit(c.values))
		m.wantErr(fmt.Sprintf("%d values with the limit %q", c.values, c.limit), err, c.want)
	}
}

// Root can still join and purge a queue that is too large to read. Without users, everybody is root.
func TestOversizedQueue(t *testing.T) {
	m := startMember(t).withUsers()
	const queue = "ann/lock/a/@/"
	mib := strings.Repeat("x", 1<<20)
	for i := range 65 {
		_, err := m.kv().Put(m.root, fmt.Sprint(queue, i), mib)
		require.NoError(t, err)
	}

	all := clientv3.WithPrefix()
	_, err := m.kv().Get(m.root, queue, all)
	m.wantErr("a read of the claims", err, rpctypes.ErrRequestTooLarge)
	_, err = m.kv().Txn(m.root).Then(clientv3.OpGet(queue, all)).Commit()
	m.wantErr("the same in a transaction", err, rpctypes.ErrRequestTooLarge)

	enqueue := []clientv3.Op{clientv3.OpPut(queue+"new", ""), clientv3.OpGet(queue, clientv3.WithLastCreate()...)}
	_, err = m.kv().Txn(m.ann).Then(enqueue...).Commit()
	m.wantErr("a user's new claim", err, rpctypes.ErrRequestTooLarge)
	_, err = m.kv().Txn(m.root).Then(enqueue...).Commit()
	m.wantErr("root's new claim", err, nil)
	noNewClaim := clientv3.Compare(clientv3.CreateRevision(queue), "<", int64(math.MaxInt64)).WithPrefix()
	_, err = m.kv().Txn(m.root).If(noNewClaim).Then(clientv3.OpDelete(queue, all), clientv3.OpDelete("ann/kv/a/@/", all)).Commit()
	m.wantErr("a purge", err, nil)
}
