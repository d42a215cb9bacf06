package cluster

import (
	"maps"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/features"

	"github.com/fencelock/fencelock/cluster/internal/address"
)

func mustEmbed(t *testing.T, cfg Config) *embed.Config {
	t.Helper()
	cfg = cfg.withDefaults()
	addrs, err := cfg.validate()
	if err != nil {
		t.Fatalf("validate: %v", err)
	}
	c, err := embedConfig(cfg, addrs)
	if err != nil {
		t.Fatalf("embedConfig: %v", err)
	}
	return c
}

type setting struct {
	name      string
	got, want any
}

func wantSettings(t *testing.T, settings []setting) {
	t.Helper()
	for _, s := range settings {
		if s.got != s.want {
			t.Errorf("%s: got %v, want %v", s.name, s.got, s.want)
		}
	}
}

// By default, a member is a cluster of its own that only its machine can reach.
func TestLocalByDefault(t *testing.T) {
	c := mustEmbed(t, Config{})
	wantSettings(t, []setting{
		{"Name", c.Name, "default"},
		{"Dir", c.Dir, "fencelock-data"},
		{"ListenClientUrls", address.Strings(c.ListenClientUrls)[0], "http://127.0.0.1:2379"},
		{"AdvertiseClientUrls", address.Strings(c.AdvertiseClientUrls)[0], "http://127.0.0.1:2379"},
		{"ListenPeerUrls", address.Strings(c.ListenPeerUrls)[0], "http://127.0.0.1:2380"},
		{"AdvertisePeerUrls", address.Strings(c.AdvertisePeerUrls)[0], "http://127.0.0.1:2380"},
		{"ListenClientHttpUrls", len(c.ListenClientHttpUrls), 0},
		{"ListenMetricsUrls", len(c.ListenMetricsUrls), 0},
		{"InitialCluster", c.InitialCluster, "default=http://127.0.0.1:2380"},
		{"InitialClusterToken", c.InitialClusterToken, "fencelock"},
		{"ClusterState", c.ClusterState, "new"},
		{"HostWhitelist", setText(c.HostWhitelist), "127.0.0.1 ::1 localhost"},
	})
}

// These are all other settings of etcd that matter for safety, with their defaults.
func TestSafeDefaults(t *testing.T) {
	c := mustEmbed(t, Config{})
	wantSettings(t, []setting{
		{"ForceNewCluster", c.ForceNewCluster, false},
		{"UnsafeNoFsync", c.UnsafeNoFsync, false},

		{"TickMs", c.TickMs, uint(100)},
		{"ElectionMs", c.ElectionMs, uint(1000)}, // shortest lease: 2 s
		{"PreVote", c.PreVote, true},
		{"StrictReconfigCheck", c.StrictReconfigCheck, true},
		{"MaxLearners", c.MaxLearners, 1},

		{"CompactHashCheck", c.ServerFeatureGate.Enabled(features.CompactHashCheck), false},       // TestDamagedMemberStops
		{"InitialCorruptCheck", c.ServerFeatureGate.Enabled(features.InitialCorruptCheck), false}, // TestCorruptMember

		// This lets a leader serve renewals while it is being defragmented.
		{"FastLeaseKeepAlive", c.ServerFeatureGate.Enabled(features.FastLeaseKeepAlive), true},
		{"LeaseCheckpoint", c.ServerFeatureGate.Enabled(features.LeaseCheckpoint), true}, // see checkpointer
		{"InitialElectionTickAdvance", c.InitialElectionTickAdvance, true},
		{"MaxSnapFiles", c.MaxSnapFiles, uint(5)},
		{"MaxWalFiles", c.MaxWalFiles, uint(0)},                            // TestLogIsBoundedInBytes
		{"BackendBatchInterval", c.BackendBatchInterval, time.Duration(0)}, // etcd's default; only the log has to be synced
		{"GRPCKeepAliveMinTime", c.GRPCKeepAliveMinTime, 5 * time.Second},
		{"AuthTokenTTL", c.AuthTokenTTL, uint(300)},

		{"QuotaBackendBytes", c.QuotaBackendBytes, int64(2 << 30)},
		{"AutoCompactionMode", c.AutoCompactionMode, "periodic"},
		{"AutoCompactionRetention", c.AutoCompactionRetention, "5m0s"},
		{"MaxRequestBytes", c.MaxRequestBytes, uint(1536 << 10)},
		{"MaxConcurrentStreams", c.MaxConcurrentStreams, uint32(4096)},
		{"MaxTxnOps", c.MaxTxnOps, uint(128)},

		{"EnableGRPCGateway", c.EnableGRPCGateway, false},
		{"EnablePprof", c.EnablePprof, false},
		{"LogLevel", c.LogLevel, "info"},
		{"EnableDistributedTracing", c.EnableDistributedTracing, false},
		{"Metrics", c.Metrics, "basic"},
		{"CORS", setText(c.CORS), "none"},
		{"SocketOpts", c.SocketOpts.ReusePort || c.SocketOpts.ReuseAddress, false},

		{"AuthToken", c.AuthToken, "simple"},
		{"BcryptCost", c.BcryptCost, uint(10)},
		{"TlsMinVersion", c.TlsMinVersion, "TLS1.2"},
		{"ClientAutoTLS", c.ClientAutoTLS, false},
		{"PeerAutoTLS", c.PeerAutoTLS, false},
	})
}

func setText(set map[string]struct{}) string {
	list := ""
	for _, k := range slices.Sorted(maps.Keys(set)) {
		list += " " + k
	}
	return list[min(1, len(list)):]
}

func TestEmbedConfig(t *testing.T) {
	c := mustEmbed(t, Config{
		Name:            "b",
		ListenClient:    []string{"0.0.0.0:1001"},
		ListenPeer:      []string{"0.0.0.0:1002"},
		AdvertiseClient: []string{"locks.example:1001"},
		InitialCluster:  map[string][]string{"a": {"10.0.0.1:1002"}, "b": {"b.example:1002"}},
		Existing:        true,
		Heartbeat:       20 * time.Millisecond,
		Election:        2 * time.Second,
		Retention:       90 * time.Second,
		PeerTLS:         TLS{CertFile: "c", KeyFile: "k", CAFile: "ca", ClientCertAuth: true},
	})

	wantSettings(t, []setting{
		{"ClusterState", c.ClusterState, "existing"},
		{"InitialCluster", c.InitialCluster, "a=https://10.0.0.1:1002,b=https://b.example:1002"},
		{"AdvertisePeerUrls", address.Strings(c.AdvertisePeerUrls)[0], "https://b.example:1002"},
		{"AdvertiseClientUrls", address.Strings(c.AdvertiseClientUrls)[0], "http://locks.example:1001"},
		{"HostWhitelist", setText(c.HostWhitelist), "127.0.0.1 ::1 localhost locks.example"},
		{"TickMs", c.TickMs, uint(20)},
		{"ElectionMs", c.ElectionMs, uint(2000)},
		{"AutoCompactionRetention", c.AutoCompactionRetention, "1m30s"},
		{"ClientTLS", c.ClientTLSInfo.Empty(), true},
		{"PeerTLS cert", c.PeerTLSInfo.CertFile + c.PeerTLSInfo.KeyFile + c.PeerTLSInfo.TrustedCAFile, "ckca"},
		{"PeerTLS addresses", c.PeerTLSInfo.SkipClientSANVerify, true},
		{"PeerTLS auth", c.PeerTLSInfo.ClientCertAuth, true},
	})
}
