//go:build long

package admin

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

// saveLargeSnapshot writes a snapshot of about 6 MB.
func saveLargeSnapshot(t *testing.T) string {
	t.Helper()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	value := strings.Repeat("x", 64<<10)
	for i := range 100 {
		if _, err := etcd.Put(clitest.Context(t), fmt.Sprint(i), value); err != nil {
			t.Fatal(err)
		}
	}

	file := filepath.Join(t.TempDir(), "s.db")
	clitest.At(cluster.Endpoints()...).Run("snapshot", "save", file).Want(t, app.ExitOK)
	return file
}

// A restore that is killed has either finished, or left files that no member will start from.
// Running the same command again completes it.
func TestSnapshotRestoreKilled(t *testing.T) {
	file, dir := saveLargeSnapshot(t), t.TempDir()
	began := time.Now()
	cmd := asProcess(t.Context(), t, nil, "snapshot", "restore", file, "--data-dir", filepath.Join(dir, "whole"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	whole := time.Since(began)

	const rounds = 20
	killed := 0

	for i := range rounds {
		folder := filepath.Join(dir, fmt.Sprint(i))
		restore := []string{"snapshot", "restore", file, "--data-dir", folder}
		ctx, cancel := context.WithTimeout(t.Context(), whole*time.Duration(i+1)/rounds)
		err := asProcess(ctx, t, nil, restore...).Run() // SIGKILL at the end of ctx
		cancel()
		if err != nil {
			killed++
		}

		got := fileNames(t, folder)
		if got == "origin.db origin.json" {
			clitest.At().Run(restore...).Want(t, app.ExitFailure, "not empty")
			continue
		}
		if slices.Contains(strings.Fields(got), "origin.db") {
			t.Errorf("killed after %d of %d parts: left %q, a database without its origin", i+1, rounds, got)
		}

		clitest.At().Run(restore...).Want(t, app.ExitOK)
		if got, want := fileNames(t, folder), "origin.db origin.json"; got != want {
			t.Errorf("restored again: got %q, want %q", got, want)
		}
	}

	if killed == 0 {
		t.Errorf("no restore was killed in %d rounds of up to %v", rounds, whole)
	}
}
