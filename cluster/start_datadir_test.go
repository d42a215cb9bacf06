package cluster_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestDataDirInUse(t *testing.T) {
	cfg := singleConfig(t)
	startMember(t, cfg)
	second := singleConfig(t)
	second.DataDir = cfg.DataDir

	began := time.Now()
	err := mustFailStart(t, t.Context(), second)
	if !errors.Is(err, cluster.ErrInUse) || !strings.Contains(err.Error(), cfg.DataDir) {
		t.Errorf("got %v, want ErrInUse and the directory", err)
	}
	if got := time.Since(began); got > refusalTimeout {
		t.Errorf("refused after %v, want at once", got)
	}
}

// Another tool may have locked the database without knowing the lock file. etcd would
// wait for it forever.
func TestDatabaseInUse(t *testing.T) {
	cfg := singleConfig(t)
	closeMember(t, startMember(t, cfg))
	db, err := bbolt.Open(databasePath(cfg), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}

	began := time.Now()
	if err := mustFailStart(t, t.Context(), cfg); !errors.Is(err, cluster.ErrInUse) {
		t.Errorf("got %v, want ErrInUse", err)
	}
	if got := time.Since(began); got > refusalTimeout {
		t.Errorf("refused after %v, want at once", got)
	}

	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	startMember(t, cfg)
}

func databasePath(cfg cluster.Config) string {
	return filepath.Join(cfg.DataDir, "member", "snap", "db")
}

// The directory of the single member m0 is refused to another member or cluster, and when it lacks member.json.
func TestForeignDataDir(t *testing.T) {
	cfg := singleConfig(t)
	closeMember(t, startMember(t, cfg))

	named := cfg
	named.Name, named.InitialCluster = "other", nil
	three := clustertest.Configs(t, clustertest.Config{})[0] // also called m0
	three.DataDir = cfg.DataDir
	for name, foreign := range map[string]cluster.Config{"another name": named, "another cluster": three} {
		err := mustFailStart(t, t.Context(), foreign)
		if !errors.Is(err, cluster.ErrForeignDataDir) || !strings.Contains(err.Error(), "use") {
			t.Errorf("%s: got %v, want ErrForeignDataDir and what to do", name, err)
		}
	}

	if err := os.Remove(filepath.Join(cfg.DataDir, "member.json")); err != nil {
		t.Fatal(err)
	}
	if err := mustFailStart(t, t.Context(), cfg); !errors.Is(err, cluster.ErrForeignDataDir) {
		t.Errorf("etcd's data without member.json: got %v, want ErrForeignDataDir", err)
	}
}

// A path that is one level too deep or too shallow is refused, because it would start an empty cluster beside the data.
func TestNestedDataDir(t *testing.T) {
	t.Parallel()
	used, top := singleConfig(t), t.TempDir()
	used.DataDir = filepath.Join(top, "used", "deep", "data")
	m := startMember(t, used)
	file := filepath.Join(top, "backup.db")
	_, err := snapshot.Save(t.Context(), newEtcd(t, m), snapshot.SaveConfig{Path: file})
	require.NoError(t, err)
	closeMember(t, m)

	staged := filepath.Join(top, "staged", "data")
	_, err = snapshot.Restore(t.Context(), snapshot.RestoreConfig{Snapshot: file, DataDir: staged})
	require.NoError(t, err)
	require.NoError(t, os.Symlink(used.DataDir, filepath.Join(top, "link")))

	for path, want := range map[string]string{
		"used/deep/data/member": "lies inside",
		"used/deep/data/a/b":    "lies inside",
		"link/new":              "lies inside",
		"staged/data/member":    "lies inside",
		"used/deep":             "contains the data directory " + used.DataDir,
		"used":                  "contains the data directory " + used.DataDir,
		"staged":                "contains the data directory " + staged,
	} {
		cfg := edited(used, func(c *cluster.Config) { c.DataDir = filepath.Join(top, path) })
		wantError(t, path, mustFailStart(t, t.Context(), cfg), cluster.ErrForeignDataDir, want, "--data-dir")
		if _, err := snapshot.Restore(t.Context(), snapshot.RestoreConfig{Snapshot: file, DataDir: cfg.DataDir}); err == nil {
			t.Errorf("restore into %s: got no error, want one", path)
		}
	}

	beside := edited(used, func(c *cluster.Config) { c.DataDir = filepath.Join(top, "used", "volume") })
	require.NoError(t, os.Mkdir(beside.DataDir, 0o700))
	require.NoError(t, os.Mkdir(filepath.Join(beside.DataDir, "lost+found"), 0)) // only root may enter it, as on a real volume
	closeMember(t, startMember(t, beside))
	startMember(t, used)
}

func TestLogSaysWhichStartItIs(t *testing.T) {
	t.Parallel()
	cfg, file := singleConfig(t), filepath.Join(t.TempDir(), "backup.db")
	startSaying := func(message string, fields map[string]any) *cluster.Member {
		t.Helper()
		core, logs := observer.New(zap.InfoLevel)
		cfg.Logger = zap.New(core)
		m := startMember(t, cfg)
		fields["dir"] = cfg.DataDir
		got := logs.FilterMessageSnippet("starting ").FilterFieldKey("dir").All()
		if len(got) != 1 || !strings.Contains(got[0].Message, message) || !maps.Equal(got[0].ContextMap(), fields) {
			t.Errorf("got %v, want one line with %q and %v", got, message, fields)
		}
		return m
	}

	cfg.TokenFloor = 5_000
	closeMember(t, startSaying("NEW, EMPTY cluster", map[string]any{"floor": cfg.TokenFloor}))

	m := startSaying("restarting", map[string]any{})
	saved, err := snapshot.Save(t.Context(), newEtcd(t, m), snapshot.SaveConfig{Path: file})
	require.NoError(t, err)
	closeMember(t, m)

	cfg.DataDir, cfg.TokenFloor = filepath.Join(t.TempDir(), "restored"), 0
	restored, err := snapshot.Restore(t.Context(), snapshot.RestoreConfig{Snapshot: file, DataDir: cfg.DataDir})
	require.NoError(t, err)
	source := fmt.Sprintf("%s at revision %d", file, saved.Revision)
	closeMember(t, startSaying("restored from a snapshot", map[string]any{"snapshot": source, "floor": restored.Floor}))
	startSaying("restarting", map[string]any{})
}

// A directory in which no member has run may be used with another name.
func TestNameCorrected(t *testing.T) {
	cfg := singleConfig(t)
	wrong := cfg
	wrong.Name, wrong.InitialCluster = "typo", nil
	wrong.ListenClient = []string{"192.0.2.1:1"} // TEST-NET: no host has this address
	wrong.AdvertiseClient = cfg.ListenClient
	wrong.Insecure = true
	mustFailStart(t, t.Context(), wrong)
	startMember(t, cfg)
}

// No content of the data directory makes Start panic, hang or end the process.
func TestDamagedDataDir(t *testing.T) {
	for _, damage := range []struct {
		name string
		do   func(cfg cluster.Config) error
	}{
		{"database overwritten", func(cfg cluster.Config) error {
			return os.WriteFile(databasePath(cfg), []byte(strings.Repeat("no database ", 10000)), 0o600)
		}},
		{"database pages overwritten", func(cfg cluster.Config) error { return scribble(databasePath(cfg), 2*4096, 20*4096) }},
		{"log overwritten", func(cfg cluster.Config) error {
			logs, err := filepath.Glob(filepath.Join(cfg.DataDir, "member", "wal", "*.wal"))
			return errors.Join(err, scribble(logs[0], 100, 4096))
		}},
	} {
		t.Run(damage.name, func(t *testing.T) {
			cfg := singleConfig(t)
			closeMember(t, startMember(t, cfg))
			if err := damage.do(cfg); err != nil {
				t.Fatal(err)
			}
			t.Log(mustFailStart(t, t.Context(), cfg))
		})
	}
}

// scribble overwrites length bytes, starting at offset.
func scribble(path string, offset int64, length int) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(strings.Repeat("garbage!", length/8)), offset)
	return errors.Join(err, f.Close())
}
