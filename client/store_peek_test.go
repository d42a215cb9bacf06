package client_test

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestPeekAll(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newRootClient(t, cluster, "a") // only root may read all locks
	for _, key := range []string{
		"accounts/@/parent", "accounts/1/@/b", "accounts/1/@/a/@/x", "accounts/1/@/@run", "accounts/1/eu/@/a", "accounts/z/@/a",
		"accounts/foreign", "accounts2/1/@/a",
	} {
		require.Must(etcd.Put(t.Context(), "fencelock/kv/"+key, key))(t)
	}

	const accounts = "accounts/1/@/a/@/x accounts/1/@/b accounts/1/eu/@/a"
	for prefix, want := range map[string]string{
		"accounts/":   accounts + " accounts/z/@/a",
		"accounts/1":  accounts,
		"accounts/1/": "accounts/1/eu/@/a",
		"":            accounts + " accounts/@/parent accounts/z/@/a accounts2/1/@/a",
		"none/":       "",
	} {
		var got []string
		for r, err := range c.PeekAll(t.Context(), prefix) {
			require.NoError(t, err)
			if string(r.Value) != r.Lock+"/@/"+r.Key || r.Revision == 0 || !r.Found {
				t.Errorf("got %+v, want the lock and the key that its value names, and a revision", r)
			}
			got = append(got, string(r.Value))
		}
		if got := strings.Join(got, " "); got != want {
			t.Errorf("%q: got %s, want %s", prefix, got, want)
		}
	}

	for range c.PeekAll(t.Context(), "") {
		break // this panics if the iterator goes on
	}
	wantError(t, "a bad prefix", errOf(totalOf(c.PeekAll(t.Context(), "a//"), nil)), client.ErrInvalidName)
}

// putAccounts gives 100 accounts a count of 0 each, and returns their names. They take several pages, and lie on
// both sides of the records of the lock "accounts", and so in two ranges.
func putAccounts(t *testing.T, etcd *clientv3.Client) (names []string) {
	t.Helper()
	var puts []clientv3.Op
	for i := range 50 {
		for _, name := range []string{fmt.Sprint("accounts/", i), fmt.Sprint("accounts/x", i)} {
			names = append(names, name)
			puts = append(puts, clientv3.OpPut("fencelock/kv/"+name+"/@/n", "0"))
		}
	}
	require.Must(etcd.Txn(t.Context()).Then(puts...).Commit())(t)
	slices.Sort(names)
	return names
}

// totalOf adds up the records. It calls visit, if not nil, with the number of each.
func totalOf(records iter.Seq2[kv.LockRecord, error], visit func(i int)) (total int, _ error) {
	i := 0
	for r, err := range records {
		if err != nil {
			return total, err
		}
		n, err := strconv.Atoi(string(r.Value))
		if err != nil {
			return total, err
		}

		total += n
		if visit != nil {
			visit(i)
		}
		i++
	}
	return total, nil
}

func TestPeekAllAddsUpDuringTransfers(t *testing.T) {
	t.Parallel()
	cluster := startCluster(t)
	names := putAccounts(t, cluster.Client(t))
	reader, writer := newClient(t, cluster, "reader"), newClient(t, cluster, "writer")

	// Money flows from the first page to the last, so a list without one revision would count some of it twice.
	from, to := names[0], names[len(names)-1]
	ctx, cancel := context.WithCancel(bounded(t))
	transferred := make(chan error)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() {
		defer close(transferred)
		for ctx.Err() == nil {
			err := writer.UpdateAll(ctx, []string{from, to}, move(from, to))
			select {
			case transferred <- err:
			case <-ctx.Done():
			}
		}
	})

	records := reader.PeekAll(bounded(t), "accounts/")
	for range 3 {
		count := 0
		total, err := totalOf(records, func(i int) {
			count++
			if i%10 == 0 {
				require.NoError(t, <-transferred)
			}
		})
		if err != nil || total != 0 || count != len(names) {
			t.Errorf("got a total of %d in %d records, and %v, want 0 in %d", total, count, err, len(names))
		}
	}
}

func TestPeekAllFailsAfterACompaction(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	putAccounts(t, etcd)
	records := newClient(t, cluster, "a").PeekAll(bounded(t), "accounts/")

	_, err := totalOf(records, func(i int) {
		if i == 0 {
			require.Must(etcd.Put(t.Context(), "fencelock/kv/accounts/0/@/n", "7"))(t)
			compact(t, etcd)
		}
	})
	wantError(t, "PeekAll", err, rpctypes.ErrCompacted)
	if text := fmt.Sprint(err); !strings.Contains(text, `"accounts/"`) || !strings.Contains(text, "start over") {
		t.Errorf("got %q, want the prefix and advice", text)
	}

	if total, err := totalOf(records, nil); err != nil || total != 7 {
		t.Errorf("the second loop: got %d, %v, want 7, from a new revision", total, err)
	}
}

// The size of a page is guessed from the values before it, which here are small.
func TestPeekAllReceivesSmallPages(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	small := len(putAccounts(t, etcd))
	const large = 9
	for i := range large {
		require.Must(etcd.Put(t.Context(), fmt.Sprint("fencelock/kv/accounts/z/@/", i), strings.Repeat("x", 1<<20)))(t)
	}

	measure := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		if page, ok := reply.(*pb.RangeResponse); ok && proto.Size(page) > 5<<20 {
			t.Errorf("got a page of %d bytes, want at most 5 MiB", proto.Size(page))
		}
		return err
	}
	c := newClientWith(t, client.Config{
		Endpoints: cluster.Endpoints(), RequestTimeout: require.Timeout,
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(measure)},
	})

	count := 0
	for _, err := range c.PeekAll(bounded(t), "accounts/") {
		require.NoError(t, err)
		count++
	}
	if count != small+large {
		t.Errorf("got %d records, want %d", count, small+large)
	}
}
