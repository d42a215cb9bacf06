package admin

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/cluster/snapshot"
)

// datedName is the time layout of the file names that "snapshot save --keep" uses. The names sort by time.
const datedName = "fencelock-20060102T150405.000Z.db"

// abandonedAfter is how long a partial file must go unmodified before it is deleted. Until then, another
// save may still be writing it.
const abandonedAfter = time.Hour

func isDatedName(name string) bool {
	at, err := time.Parse(datedName, name)
	return err == nil && at.Format(datedName) == name
}

// pruneSnapshots deletes the oldest dated snapshots next to the newly saved one, leaving keep snapshots.
// It also deletes the partial files of earlier saves that were killed.
//
// The last snapshot of another cluster is never deleted, because an empty cluster may have taken the place of one whose
// data was lost. It counts as one of those that are kept, so that the directory needs no more room.
//
// Files that are dated later than saved are neither counted nor deleted. Otherwise, after the clock has been set
// back, they would crowd out every new snapshot.
func pruneSnapshots(ctx context.Context, saved string, keep int) error {
	dir := filepath.Dir(saved)
	entries, err := os.ReadDir(dir) // sorted by name
	if err != nil {
		return err
	}

	var older, partial []string
	for _, entry := range entries {
		name, isPartial := strings.CutSuffix(entry.Name(), ".part")
		if !entry.Type().IsRegular() || !isDatedName(name) || name >= filepath.Base(saved) {
			continue
		}
		if !isPartial {
			older = append(older, filepath.Join(dir, name))
		} else if info, err := entry.Info(); err == nil && time.Since(info.ModTime()) > abandonedAfter {
			partial = append(partial, filepath.Join(dir, entry.Name()))
		}
	}

	protected, err := snapshot.LastOfOtherClusters(ctx, saved, older)
	if err != nil {
		return err
	}

	excess := max(0, len(older)+1-keep)
	older = slices.DeleteFunc(older, func(path string) bool { return slices.Contains(protected, path) })
	for _, path := range append(partial, older[:min(excess, len(older))]...) {
		if err := os.Remove(path); err != nil {
			return err
		}
	}
	return nil
}
