package conn

import (
	"context"
	"fmt"
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

func TestOnlyOurMetadataIsSent(t *testing.T) {
	type spanKey struct{}
	traced := context.WithValue(t.Context(), spanKey{}, "span")
	forged := func(ctx context.Context) context.Context {
		return metadata.AppendToOutgoingContext(ctx,
			"token", "forged", "hasleader", "true", keys.OnBehalf, "forged", keys.RequestClass, keys.ClassUrgent)
	}
	ann := outgoing.WithCaller(forged(traced), outgoing.Caller{Token: "ann"})

	own, gateway := &Conn{}, &Conn{}
	gateway.ServeCallersOnly()
	for name, c := range map[string]struct {
		sent context.Context
		want string
	}{
		"class":       {Sheddable.Label(own.Outgoing(forged(traced))), "map[fencelock-class:[new]]"},
		"leader":      {own.Outgoing(forged(WithRequireLeader(traced))), "map[hasleader:[true]]"},
		"watch":       {own.Stream(forged(traced)), "map[fencelock-stream:[0] hasleader:[true]]"},
		"caller":      {gateway.Outgoing(forged(ann)), "map[grpcgateway-accept:[*/*] token:[ann]]"},
		"lost caller": {gateway.Outgoing(forged(traced)), "map[grpcgateway-accept:[*/*]]"},
	} {
		md, _ := metadata.FromOutgoingContext(c.sent)
		if got := fmt.Sprint(map[string][]string(md)); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
		if got := c.sent.Value(spanKey{}); got != "span" {
			t.Errorf("%s: got the value %v, want span", name, got)
		}
	}
}

func TestApplicationsMetadataLeavesARequestOnTheStream(t *testing.T) {
	t.Parallel()
	c := newConn(t, Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	s := awaitStream(t, c)
	before := s.carried()

	require.NoError(t, c.CheckRead(WithRequireLeader(t.Context())))
	if got := s.carried() - before; got != 0 {
		t.Fatalf("with our own metadata: got %d requests on the stream, want none", got)
	}

	require.NoError(t, c.CheckRead(metadata.AppendToOutgoingContext(t.Context(), "x-request-id", "1")))
	if got := s.carried() - before; got != 1 {
		t.Errorf("got %d requests on the stream, want 1", got)
	}
}
