package snapshot

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/bbolt"

	"github.com/fencelock/fencelock/cluster/internal/disk"
	"github.com/fencelock/fencelock/cluster/internal/staging"
)

// inputFile is the temporary copy of RestoreConfig.Input.
const inputFile = "input" + disk.Part

// ErrNotEmpty means that the data directory is not empty. Nothing was changed.
var ErrNotEmpty = errors.New("not empty")

// RestoreConfig says which snapshot to restore, and where.
type RestoreConfig struct {
	Snapshot string // path of the snapshot file
	DataDir  string // must be empty and outside any other data directory; created with mode 0700 if missing

	// Input, if not nil, supplies the snapshot, and Snapshot only names it in messages. The data
	// directory then needs room for a second copy while Restore runs.
	Input io.Reader

	// Floor is lower than all later tokens. It must be the same on all members, and at
	// least as high as every token that was ever issued; Restore refuses it only if the
	// snapshot shows that it is too low. Default: the microseconds since 1970, except as
	// described at ClockBehind.
	Floor int64

	// Namespaces lists extra namespaces to edit. The default namespace and any namespace that has fences are always edited.
	Namespaces []string
}

// Restored describes the staged data.
type Restored struct {
	Snapshot   Info
	Floor      int64    // all later tokens are above it
	SHA256     string   // hex checksum of the staged database; the same on all members
	Namespaces []string // the namespaces that were edited
	Dropped    int      // number of claims and keys with a lease that were deleted

	// ClockBehind means that the clock is behind the snapshot's revision or shows a time
	// before 2026. The default floor is then as far above the snapshot as the current
	// time is above 2026, plus 10^9. From then on, tokens are ahead of the clock, and
	// a later cluster needs a floor that is given by hand.
	ClockBehind bool
}

// Restore stages an edited copy of a snapshot as the first data of a member. On error,
// nothing is left behind. After a crash, a member refuses the incomplete data, and the
// same call of Restore completes it.
func Restore(ctx context.Context, cfg RestoreConfig) (Restored, error) {
	if err := disk.CheckNotInside(cfg.DataDir); err != nil {
		return Restored{}, fmt.Errorf("restore: data directory %s: %w", cfg.DataDir, err)
	}
	made, err := openFolder(cfg.DataDir)
	if err != nil {
		return Restored{}, fmt.Errorf("restore: %w", err)
	}

	result, err := restore(ctx, cfg)
	if err != nil {
		return Restored{}, fmt.Errorf("restore: %w", errors.Join(err, discard(cfg.DataDir, made)))
	}
	return result, nil
}

func restore(ctx context.Context, cfg RestoreConfig) (result Restored, err error) {
	path := filepath.Join(cfg.DataDir, staging.OriginDB)
	file := cfg.Snapshot
	if cfg.Input != nil {
		file = filepath.Join(cfg.DataDir, inputFile)
		defer os.Remove(file)
		if err := saveInput(file, cfg.Input); err != nil {
			return Restored{}, fmt.Errorf("read %s: %w", cfg.Snapshot, err)
		}
	}

	result.Snapshot, err = verify(ctx, file, cfg.Namespaces, func(tx *bbolt.Tx, c *content) error {
		floor := cfg.Floor
		if floor == 0 {
			floor, result.ClockBehind = staging.DefaultFloor(c.revision, time.Now())
		}
		if err := staging.CheckFloor(floor, c.revision); err != nil {
			return err
		}
		result.Floor = floor

		namespaces := slices.AppendSeq(slices.Clone(c.spaces.named), maps.Keys(c.spaces.found))
		slices.Sort(namespaces)
		result.Namespaces = slices.Compact(namespaces)

		return staging.WriteStore(path+disk.Part, func(s *staging.Store) error {
			result.Dropped, err = edit(ctx, tx, c, floor, s)
			return err
		})
	})
	if err != nil {
		return Restored{}, err
	}

	result.SHA256, err = staging.DigestOf(path + disk.Part)
	if err != nil {
		return Restored{}, err
	}
	result.Snapshot.Path = cfg.Snapshot
	origin := staging.Origin{
		IncarnationID: newIncarnationID(),
		Snapshot:      result.SHA256,
		Floor:         result.Floor,
		Source:        fmt.Sprintf("%s at revision %d", cfg.Snapshot, result.Snapshot.Revision),
		RestoredAt:    time.Now().Unix(),
	}

	// The order matters: a database without an origin could be mistaken for another one,
	// but an origin without its database is refused.
	if err := staging.WriteOrigin(cfg.DataDir, origin); err != nil {
		return Restored{}, err
	}
	return result, disk.Complete(path)
}

// saveInput copies input to a file, because a database cannot be read from a stream.
func saveInput(path string, input io.Reader) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(file, input)
	return errors.Join(err, file.Close())
}

func newIncarnationID() string {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	return hex.EncodeToString(id[:])
}

// openFolder creates dir if it is missing. Otherwise, it checks that there is nothing in
// it except the remains of an interrupted restore, and removes those.
func openFolder(dir string) (made bool, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return true, os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return false, err
	}

	staged := slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == staging.OriginDB })
	for _, e := range entries {
		switch name := e.Name(); {
		case name == "lost+found", name == "lock" && !e.IsDir(): // left by the file system, or by a member that could not start
		case strings.HasSuffix(name, disk.Part), name == staging.OriginFile && !staged:
		default:
			return false, fmt.Errorf("data directory %s: %w: it has %s; nothing was touched; "+
				"stop the member and move its directory away, or use another one with --data-dir",
				dir, ErrNotEmpty, name)
		}
	}
	return false, discard(dir, false)
}

// discard removes the remains of an unfinished restore, and the directory if the restore
// has created it.
func discard(dir string, made bool) error {
	if made {
		return os.RemoveAll(dir)
	}
	var errs []error
	for _, name := range []string{inputFile, staging.OriginDB + disk.Part, staging.OriginFile + disk.Part, staging.OriginFile} {
		errs = append(errs, os.RemoveAll(filepath.Join(dir, name)))
	}
	return errors.Join(errs...)
}
