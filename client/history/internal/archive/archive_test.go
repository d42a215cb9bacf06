package archive

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/history"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// dropFilter makes a member behave like a version that does not know Request.Kinds.
func dropFilter(ctx context.Context, method string, req, reply any, to *grpc.ClientConn,
	next grpc.UnaryInvoker, _ ...grpc.CallOption) error {
	var r history.Request
	if err := json.Unmarshal(req.(*wrapperspb.BytesValue).Value, &r); err != nil {
		return err
	}
	r.Kinds = nil
	text, _ := json.Marshal(r)
	return next(ctx, method, wrapperspb.Bytes(text), reply, to)
}

func TestMemberThatIgnoresTheFilterIsLeftOut(t *testing.T) {
	cluster := clustertest.Start(t, 3)
	c, err := client.New(client.Config{Endpoints: cluster.Endpoints()})
	require.NoError(t, err)
	defer c.Close()
	members, err := Dial(t.Context(), core.Of(c).Conn)
	require.NoError(t, err)
	defer members.Close()
	old, err := grpc.NewClient(strings.TrimPrefix(cluster.Endpoint(0), "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithUnaryInterceptor(dropFilter))
	require.NoError(t, err)
	defer old.Close()
	req := history.Request{Subject: history.Subject{Namespace: core.Of(c).Space.String()}, Kinds: []history.Kind{history.Broken}}

	const want = "member m0 is too old to filter"
	current := members.addresses[1]
	members.addresses = []*grpc.ClientConn{old}
	if _, err := members.Read(t.Context(), req); err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("from the old member alone: got %v, want %q", err, want)
	}
	members.addresses = []*grpc.ClientConn{old, current}
	pages, err := members.Read(t.Context(), req)
	require.NoError(t, err)
	if len(pages) != 1 || pages[0].Member != cluster.Members[1].ID() {
		t.Errorf("got the pages %+v, want only that of m1", pages)
	}
	if got := members.Failures(); len(got) != 1 || !strings.HasPrefix(got[0], want) || slices.Contains(members.Unanswered(), "m0") {
		t.Errorf("got the failures %q and no answer from %q, want %q only as a failure", got, members.Unanswered(), want)
	}
}
