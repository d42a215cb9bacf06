//go:build long && (!race || release)

package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The cluster has no users, so every caller is root. The small records make the pages grow before the large ones begin.
func TestMoreRecordsThanOneRequestMayRead(t *testing.T) {
	s := newStore(t, 1)
	var want []string
	for i := range 340 + 70 {
		key, value := fmt.Sprintf("%03d", i), "small"
		if i >= 340 {
			value = strings.Repeat("x", 1<<20)
		}
		require.Must(s.etcd.Put(s.ctx(), s.space.Record(guard, key), value))(t)
		want = append(want, key)
	}

	// Only a response that the member has built can be too large to receive.
	var oversized atomic.Int64
	count := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		if proto.Size(reply.(proto.Message)) > 5<<20 || strings.Contains(status.Convert(err).Message(), "larger than max") {
			oversized.Add(1)
		}
		return err
	}
	c := require.Must(client.New(client.Config{
		Endpoints:      s.cluster.Endpoints(),
		RequestTimeout: require.Timeout,
		DialOptions:    []grpc.DialOption{grpc.WithChainUnaryInterceptor(count)},
	}))(t)
	defer c.Close()

	wantRefused := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, rpctypes.ErrRequestTooLarge) || errors.Is(err, fencing.ErrUnavailable) || !strings.Contains(err.Error(), "Scan") {
			t.Errorf("%s: got %v, want a refusal that names Scan", what, err)
		}
	}
	wantRefused("PeekList", require.ErrOf(c.PeekList(s.ctx(), guard, "")))
	wantRefused("List in an update", c.Update(s.ctx(), guard, func(_ context.Context, tx kv.Tx) error { return require.ErrOf(tx.List("")) }))

	holder := s.lockWith(c)
	for name, handle := range map[string]kv.Reader{"owned": holder.owned, "delegated": holder.delegatedTo(c)} {
		wantRefused(name+" List", require.ErrOf(handle.List(s.ctx(), "")))

		var got []string
		for record, err := range handle.Scan(s.ctx(), "", "") {
			require.NoError(t, err)
			got = append(got, record.Key)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s Scan: got %d records, want %d in order", name, len(got), len(want))
		}
	}

	var got []string
	for record, err := range c.PeekAll(s.ctx(), "") {
		require.NoError(t, err)
		got = append(got, record.Key)
	}
	if !slices.Equal(got, want) {
		t.Errorf("PeekAll: got %d records, want %d in order", len(got), len(want))
	}

	if n := oversized.Load(); n > 0 {
		t.Errorf("the member has built %d responses that are larger than a page, want none", n)
	}
}
