package client_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/nameserver"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestClientReconnectsWithoutTheNameServer(t *testing.T) {
	names := nameserver.Start(t)
	names.Set("member.test", "127.0.0.1")
	members := clustertest.Start(t, 1)
	endpoint := strings.Replace(members.Endpoint(0), "127.0.0.1", "member.test", 1)
	c := require.Must(client.New(client.Config{Endpoints: []string{endpoint}}))(t)
	defer c.Close()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, require.Must(c.Lock(ctx, "a"))(t).Unlock(ctx))
	for _, mode := range []nameserver.Mode{nameserver.Fail, nameserver.Hang} {
		names.SetMode(mode)
		members.Kill(0)
		members.Restart(0)
		require.NoError(t, require.Must(c.Lock(ctx, "a"))(t).Unlock(ctx))
	}
}
