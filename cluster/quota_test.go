package cluster_test

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
)

func withQuota(cfg cluster.Config, mib int64) cluster.Config {
	cfg.Quota = mib << 20
	return cfg
}

// A member without data needs the lowest quota of the running members, whether it adds itself or has been added. The
// members of a new cluster may have different quotas.
func TestJoinChecksTheQuota(t *testing.T) {
	t.Parallel()
	configs := clustertest.Configs(t, clustertest.Config{Members: 2})
	first := mustStartAll(t, withQuota(configs[0], 64), withQuota(configs[1], 32))[0]
	operator := admin.New(admin.Config{Etcd: newEtcd(t, first)})
	via := cluster.Via{Endpoints: first.ClientAddrs()}
	const refusal = "start it with --quota 32MiB"

	joiner := joinerConfig(t, "joiner")
	_, err := cluster.Join(t.Context(), withQuota(joiner, 31), via)
	if err == nil || !strings.Contains(err.Error(), refusal) {
		t.Fatalf("join: got the error %v, want %q in it", err, refusal)
	}
	if got := require.Must(operator.Members(t.Context()))(t).Members; len(got) != 2 {
		t.Errorf("got the members %v after the refusal, want the first two", got)
	}

	added, list, err := operator.AddLearner(t.Context(), []string{"http://" + joiner.ListenPeer[0]})
	require.NoError(t, err)
	learner := joiner
	learner.Existing = true
	learner.InitialCluster = map[string][]string{learner.Name: added.Peers}
	for _, m := range list.Voters() {
		learner.InitialCluster[m.Name] = m.Peers
	}
	wantError(t, "start of an added learner", mustFailStart(t, t.Context(), withQuota(learner, 31)), nil, refusal)

	// The directory has been refused twice, and still joins. After that, a start is a restart.
	for _, mib := range []int64{32, 8} {
		closeMember(t, require.Must(cluster.Join(t.Context(), withQuota(joiner, mib), via))(t))
	}
}

// A restored member refuses a quota below its data at once, also if it has peers. The quota that it names is enough.
func TestRestoredMemberChecksTheQuota(t *testing.T) {
	t.Parallel()
	etcd := clustertest.Start(t, 1).Client(t)
	for i := range 3 {
		put(t, etcd, fmt.Sprint("ballast/", i), strings.Repeat("x", 900_000))
	}
	file := filepath.Join(t.TempDir(), "old.db")
	require.Must(snapshot.Save(t.Context(), etcd, snapshot.SaveConfig{Path: file}))(t)

	single := singleConfig(t)
	var needed int64
	for _, cfg := range []cluster.Config{clustertest.Configs(t, clustertest.Config{})[0], single} {
		require.Must(snapshot.Restore(t.Context(), snapshot.RestoreConfig{Snapshot: file, DataDir: cfg.DataDir}))(t)
		err := mustFailStart(t, t.Context(), withQuota(cfg, 2))
		named := regexp.MustCompile(`the restored data takes 2\.\d MiB.* --quota (\d)MiB`).FindStringSubmatch(err.Error())
		if named == nil {
			t.Fatalf("%d members: got the error %v, want the size of the data and a quota", len(cfg.InitialCluster), err)
		}
		needed = require.Must(strconv.ParseInt(named[1], 10, 64))(t)
	}

	m := startMember(t, withQuota(single, needed))
	restored := newEtcd(t, m)
	put(t, restored, "k", "v")
	if got := require.Must(restored.Get(t.Context(), "ballast/2"))(t); got.Count != 1 {
		t.Errorf("got %d records named ballast/2, want the restored one", got.Count)
	}

	closeMember(t, m)
	startMember(t, withQuota(single, 2)) // a restart
}
