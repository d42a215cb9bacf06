package cluster_test

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/staging"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The members of these tests listen on all interfaces, but are advertised and reached on loopback.

func everywhere(addresses []string) []string {
	return []string{strings.Replace(addresses[0], "127.0.0.1", "0.0.0.0", 1)}
}

func openClientPort(cfg *cluster.Config) {
	cfg.AdvertiseClient = cfg.ListenClient
	cfg.ListenClient = everywhere(cfg.ListenClient)
}

func openPeerPort(cfg *cluster.Config) { cfg.ListenPeer = everywhere(cfg.ListenPeer) }

func TestNewClusterIsClosed(t *testing.T) {
	t.Parallel()
	files, dir := certificates(t)
	openHTTP := func(cfg *cluster.Config) { cfg.ListenHTTP = []string{"[::]:2382"} }
	localHTTP := func(cfg *cluster.Config) { cfg.ListenHTTP = []string{"localhost:2382"} }
	openMetrics := func(cfg *cluster.Config) { cfg.ListenMetrics = "0.0.0.0:0" }
	clientTLS := func(cfg *cluster.Config) { cfg.ClientTLS = files }
	noCertificates := func(cfg *cluster.Config) { cfg.ClientTLS.ClientCertAuth = false }
	peerTLS := func(cfg *cluster.Config) { cfg.PeerTLS = peerFiles(dir) }
	admins := func(cfg *cluster.Config) { cfg.Admins = []string{"root"} }
	insecure := func(cfg *cluster.Config) { cfg.Insecure = true }

	type edits []func(*cluster.Config)
	for name, test := range map[string]struct {
		edits   edits
		refusal string // empty if the member starts
	}{
		"client port":          {edits{openClientPort}, "can reach http://0.0.0.0:"},
		"peer port":            {edits{openPeerPort}, "can reach http://0.0.0.0:"},
		"HTTP API":             {edits{openHTTP}, "can reach http://[::]:2382"},
		"users without TLS":    {edits{openClientPort, peerTLS, admins}, "--tls-dir"},
		"peers without TLS":    {edits{openClientPort, openPeerPort, clientTLS, admins}, "--tls-dir"},
		"TLS without users":    {edits{openClientPort, clientTLS}, "--auth-admins"},
		"HTTPS without users":  {edits{openHTTP, clientTLS}, "--auth-admins"},
		"nobody could log in":  {edits{openClientPort, clientTLS, noCertificates, admins}, "--client-cert-auth"},
		"TLS and users":        {edits{openClientPort, openPeerPort, openHTTP, clientTLS, peerTLS, admins}, ""},
		"peers on loopback":    {edits{openClientPort, clientTLS, admins}, ""},
		"clients on loopback":  {edits{openPeerPort, peerTLS}, ""},
		"TLS only on loopback": {edits{clientTLS, localHTTP}, ""},
		"metrics":              {edits{openMetrics}, ""},
		"insecure":             {edits{openClientPort, openPeerPort, openHTTP, insecure}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := singleConfig(t)
			for _, edit := range test.edits {
				edit(&cfg)
			}
			if test.refusal == "" {
				startMember(t, cfg)
				return
			}

			for _, attempt := range []string{"first start", "second start"} {
				wantError(t, attempt, mustFailStart(t, t.Context(), cfg), cluster.ErrInsecure, test.refusal, "FENCELOCK_SERVER_INSECURE")
			}
		})
	}
}

// One open member keeps all from founding the cluster, and none of them is tied to the settings of that attempt.
func TestRefusedMembersStartWithTLS(t *testing.T) {
	t.Parallel()
	configs := clustertest.Configs(t, clustertest.Config{})
	for i := range configs {
		openPeerPort(&configs[i])
	}
	configs[0].Insecure = true

	alone := edited(configs[1], func(cfg *cluster.Config) { cfg.StartTimeout = 200 * time.Millisecond })
	wantError(t, "without its peers", mustFailStart(t, t.Context(), alone), nil, "have not answered", "--insecure")
	for i, o := range startAll(t, configs...) {
		wantError(t, configs[i].Name, o.err, cluster.ErrInsecure, "http://0.0.0.0:")
	}

	_, dir := certificates(t)
	for i := range configs {
		configs[i].PeerTLS = peerFiles(dir)
	}
	mustStartAll(t, configs...)
}

// A member that refuses because of a peer goes on answering for a moment. If that peer is corrected and restarted
// meanwhile, it decides on a cluster with this member's directory, which must therefore stay the same incarnation.
func TestRefusalForPeerKeepsIncarnation(t *testing.T) {
	t.Parallel()
	configs := clustertest.Configs(t, clustertest.Config{})
	openClientPort(&configs[2])
	incarnation := func() string {
		origin, found, err := staging.ReadOrigin(configs[0].DataDir)
		if err != nil || !found {
			t.Fatalf("read the origin: found %v, error %v", found, err)
		}
		return origin.IncarnationID
	}

	for i, o := range startAll(t, configs...) {
		wantError(t, configs[i].Name, o.err, cluster.ErrInsecure)
	}
	announced := incarnation()

	alone := edited(configs[0], func(cfg *cluster.Config) { cfg.StartTimeout = 200 * time.Millisecond })
	wantError(t, "without its peers", mustFailStart(t, t.Context(), alone), nil, "have not answered")
	if got := incarnation(); got != announced {
		t.Errorf("the incarnation is %s, but the peers were told %s", got, announced)
	}
}

// Only the founding needs Insecure.
func TestOpenClusterGoesOn(t *testing.T) {
	t.Parallel()
	configs := clustertest.Configs(t, clustertest.Config{})
	for i := range configs {
		openClientPort(&configs[i])
		configs[i].Insecure = true
	}
	members := mustStartAll(t, configs...)
	etcd := newEtcd(t, members[0])
	put(t, etcd, "k", "v")
	for i := range configs {
		configs[i].Insecure = false
	}

	// A restart.
	closeMember(t, members[1])
	startMember(t, configs[1])

	// A replacement, with the old settings and an empty directory.
	lost := members[2].ID()
	closeMember(t, members[2])
	configs[2].DataDir = t.TempDir()
	wantError(t, "before it is replaced", mustFailStart(t, t.Context(), configs[2]), cluster.ErrReplace)
	operator := admin.New(admin.Config{Etcd: etcd})
	require.Must(operator.Remove(t.Context(), lost))(t)
	_, _, err := operator.AddLearner(t.Context(), []string{"http://" + configs[2].ListenPeer[0]})
	require.NoError(t, err)
	startMember(t, configs[2])

	// A join.
	joiner := edited(singleConfig(t), openClientPort)
	joiner.Name = "joiner"
	closeMember(t, require.Must(cluster.Join(t.Context(), joiner, cluster.Via{Endpoints: members[0].ClientAddrs()}))(t))
}

// A restored cluster is not empty, and starts even in the directories of a refused one.
func TestOpenClusterIsRestored(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "old.db")
	require.Must(snapshot.Save(t.Context(), clustertest.Start(t, 1).Client(t), snapshot.SaveConfig{Path: file}))(t)

	for _, size := range []int{1, 3} {
		configs := clustertest.Configs(t, clustertest.Config{Members: size})
		for i := range configs {
			openClientPort(&configs[i])
		}

		restore := snapshot.RestoreConfig{Snapshot: file}
		for i, o := range startAll(t, configs...) {
			wantError(t, "an empty cluster", o.err, cluster.ErrInsecure)
			restore.DataDir = configs[i].DataDir
			restore.Floor = require.Must(snapshot.Restore(t.Context(), restore))(t).Floor
		}
		mustStartAll(t, configs...)
	}
}
