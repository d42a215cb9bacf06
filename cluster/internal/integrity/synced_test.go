package integrity

import (
	"context"
	"net/url"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/internal/test/require"
)

// startLeader starts an etcd server without peers, which goes on leading if it loses its quorum.
func startLeader(t *testing.T) (Files, *etcdserver.EtcdServer) {
	t.Helper()
	cfg := embed.NewConfig()
	cfg.Dir = t.TempDir()
	cfg.UnsafeNoFsync = true
	cfg.ElectionMs = 50_000
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.ListenClientUrls = nil
	cfg.ListenPeerUrls = nil

	etcd := require.Must(embed.StartEtcd(cfg))(t)
	server := etcd.Server
	t.Cleanup(func() {
		server.HardStop()
		etcd.Close()
	})

	require.Eventually(t, time.Minute, 10*time.Millisecond, "the server leads", func() bool {
		return etcdinternals.Raft(server).Campaign(t.Context()) == nil && server.Lead() != 0
	})
	<-server.ReadyNotify()
	return Files(cfg.Dir), server
}

// Only an answered read proves that the log is on disk. A note without that proof could be ahead of
// the log after a power cut, and then sound members would refuse to start.
func TestOnlyAConfirmedIndexIsNoted(t *testing.T) {
	f, server := startLeader(t)
	track := func() note {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		f.TrackSynced(ctx, server, time.Millisecond)
		noted, _ := f.readNote(syncedNote)
		return noted
	}

	var confirmed note
	require.Eventually(t, time.Minute, time.Millisecond, "an index is noted", func() bool {
		confirmed = track()
		return confirmed.Index > 0
	})

	require.Must(server.Put(t.Context(), &pb.PutRequest{Key: []byte("k")}))(t)
	dead := membership.NewMember("dead", types.URLs{url.URL{Scheme: "http", Host: "127.0.0.1:1"}}, "", nil)
	require.Must(server.AddMember(t.Context(), *dead))(t)

	if got := track(); got != confirmed {
		t.Errorf("without a quorum: got the note %+v, want still %+v", got, confirmed)
	}
}
