//go:build long

package cluster_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
)

// editBucket changes a bucket in the database of a member that is not running.
func editBucket(t *testing.T, cfg cluster.Config, name string, edit func(*bbolt.Bucket) error) {
	t.Helper()
	db, err := bbolt.Open(databasePath(cfg), 0o600, &bbolt.Options{NoFreelistSync: true})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Update(func(tx *bbolt.Tx) error { return edit(tx.Bucket([]byte(name))) }))
}

func setMeta(t *testing.T, cfg cluster.Config, key string, value []byte) {
	t.Helper()
	editBucket(t, cfg, "meta", func(b *bbolt.Bucket) error { return b.Put([]byte(key), value) })
}

// compactionMark returns a revision as etcd stores it.
func compactionMark(revision int64) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(revision)), "_\x00\x00\x00\x00\x00\x00\x00\x00"...)
}

// A single member has nobody to compare with, and must notice by itself that etcd's bookkeeping has changed.
func TestDamagedBookkeeping(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	etcd := c.Client(t)
	awaitNoted(t, c.Members[0], c.Members[0].Revision())
	oldNote := readDirectory(t, c.Config(0).DataDir)["member/synced"]

	put(t, etcd, "k", "v")
	deleted, err := etcd.Delete(t.Context(), "k")
	require.NoError(t, err)
	revision := deleted.Header.Revision
	_, err = etcd.Compact(t.Context(), revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)

	c.Kill(0)
	cfg := c.Config(0)
	files := readDirectory(t, cfg.DataDir)
	files["member/synced"] = oldNote

	for _, damage := range []struct {
		bucket, key string
		value       []byte
	}{
		{"meta", "finishedCompactRev", compactionMark(revision + 1)},
		{"meta", "scheduledCompactRev", compactionMark(revision | 1<<61)},
		{"meta", "storageVersion", []byte("7.7.0")},
		{"cluster", "clusterVersion", []byte("3/7.0")},
		{"members", "1", []byte(`{"id":2}`)},
	} {
		cfg.DataDir = files.write(t)
		editBucket(t, cfg, damage.bucket, func(b *bbolt.Bucket) error { return b.Put([]byte(damage.key), damage.value) })
		wantDamaged(t, mustFailStart(t, t.Context(), cfg))
	}

	cfg.DataDir = files.write(t)
	startMember(t, cfg) // although its last compaction has left no key, and its note is old
}

// A member that is at another revision than its peers has no hash to compare, but is outvoted all the same.
func TestOtherRevision(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(t *testing.T, cfg cluster.Config, leader *clientv3.StatusResponse){
		"higher": func(t *testing.T, cfg cluster.Config, leader *clientv3.StatusResponse) {
			setMeta(t, cfg, "finishedCompactRev", compactionMark(leader.Header.Revision+1<<20))
			require.NoError(t, os.RemoveAll(filepath.Join(cfg.DataDir, "member", "synced"))) // or this file would reveal the damage
		},
		"lower": func(t *testing.T, cfg cluster.Config, leader *clientv3.StatusResponse) {
			setMeta(t, cfg, "consistent_index", binary.BigEndian.AppendUint64(nil, leader.RaftIndex))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startWithValue(t)
			good := c.Leader(t.Context())
			bad := (good + 1) % 3
			c.Kill(bad)

			etcd := c.MemberClient(t, good)
			put(t, etcd, "k", "more work")
			status, err := etcd.Status(t.Context(), c.Endpoint(good))
			require.NoError(t, err)

			damage(t, c.Config(bad), status)
			wantDamaged(t, mustFailStart(t, t.Context(), c.Config(bad)))
		})
	}
}

// A member starts as soon as a majority agrees with it, although another peer never answers.
func TestHungPeerDelaysNoStart(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	hung, err := net.Listen("tcp", joinerConfig(t, "hung").ListenPeer[0])
	require.NoError(t, err)
	defer hung.Close()
	_, _, err = admin.New(admin.Config{Etcd: c.Client(t)}).AddLearner(t.Context(), []string{"http://" + hung.Addr().String()})
	require.NoError(t, err)

	i := (c.Leader(t.Context()) + 1) % 3
	c.Kill(i)
	cfg := c.Config(i)
	cfg.Election = 40 * time.Second // a request to a peer times out after 85 s
	ctx, cancel := context.WithTimeout(t.Context(), 80*time.Second)
	defer cancel()

	m, err := cluster.Start(ctx, cfg)
	require.NoError(t, err)
	require.NoError(t, ctx.Err())
	require.NoError(t, hung.Close())
	require.NoError(t, m.Kill())
}

// A new member that has copied a damaged leader does not help the leader to outvote the sound member.
func TestCopyOfDamagedLeader(t *testing.T) {
	t.Parallel()
	c := startWithValue(t)
	bad := c.Leader(t.Context())
	lost := (bad + 1) % 3
	id := c.Members[lost].ID()
	c.Stop(lost)
	_, err := admin.New(admin.Config{Etcd: c.MemberClient(t, bad)}).Remove(t.Context(), id)
	require.NoError(t, err)

	eventually(t, "the record of the removal is in the file", func() bool { // until then, its commit would undo the damage
		data, _ := os.ReadFile(databasePath(c.Config(bad)))
		return strings.Contains(string(data), "member-remove")
	})
	damageValue(t, c.Config(bad))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	cfg := joinerConfig(t, "new")
	cfg.Logger = zap.New(zapcore.NewCore(zapcore.NewJSONEncoder(zapcore.EncoderConfig{}), zapcore.AddSync(io.Discard), zap.WarnLevel),
		zap.Hooks(func(entry zapcore.Entry) error {
			if strings.Contains(entry.Message, "data differ") {
				cancel()
			}
			return nil
		}))

	m, err := cluster.Join(ctx, cfg, cluster.Via{Endpoints: []string{c.Endpoint(bad)}})
	if err == nil {
		closeMember(t, m)
	}
	if !strings.Contains(fmt.Sprint(err), "no majority says which is right") {
		t.Fatalf("got %v, want it to stay a learner while the voters differ", err)
	}
}
