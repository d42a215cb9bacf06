package cluster_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A client that stops reading its snapshot does not keep the member from defragmenting, and gets all of it later.
func TestSlowBackupHoldsUpNothing(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	etcd := c.Client(t)
	for i := range 20 { // more than gRPC buffers
		put(t, etcd, fmt.Sprint(i), strings.Repeat("x", 1<<20))
	}

	backup, err := c.Client(t).SnapshotWithVersion(ctx)
	require.NoError(t, err)
	defer backup.Snapshot.Close()

	_, err = etcd.Defragment(ctx, c.Endpoint(0))
	require.NoError(t, err)
	put(t, etcd, "later", "v")

	data, err := io.ReadAll(backup.Snapshot)
	require.NoError(t, err)
	database, sum := data[:len(data)-sha256.Size], data[len(data)-sha256.Size:]
	if want := sha256.Sum256(database); !bytes.Equal(sum, want[:]) || len(database) < 20<<20 {
		t.Errorf("got %d bytes with the checksum %x, want at least 20 MiB and %x", len(database), sum, want)
	}

	left, err := filepath.Glob(filepath.Join(c.Config(0).DataDir, "member", "snap", "db.tmp*"))
	if err != nil || len(left) > 0 {
		t.Errorf("got the files %q, %v, want the copy removed", left, err)
	}
}

// Copies that stayed behind would fill the member's disk.
func TestAbandonedBackupLeavesNoCopy(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	put(t, c.Client(t), "k", strings.Repeat("x", 1<<20)) // This is more than the connection buffers.

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	maintenance := pb.NewMaintenanceClient(newGRPCConn(t, c.Endpoint(0)))
	backup := require.Must(maintenance.Snapshot(ctx, &pb.SnapshotRequest{}))(t)
	require.Must(backup.Recv())(t)

	giveUp()
	copies := filepath.Join(c.Config(0).DataDir, "member", "snap", "db.tmp*")
	require.Eventually(t, require.Timeout, 10*time.Millisecond, "the copy is removed", func() bool {
		return len(require.Must(filepath.Glob(copies))(t)) == 0
	})
}
