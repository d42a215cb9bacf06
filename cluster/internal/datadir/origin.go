package datadir

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/fencelock/fencelock/cluster/internal/bootstrap"
	"github.com/fencelock/fencelock/cluster/internal/disk"
	"github.com/fencelock/fencelock/cluster/internal/staging"
)

func (dir *Dir) decisionPath() string { return filepath.Join(dir.path, "decision.json") }
func (dir *Dir) ranPath() string      { return filepath.Join(dir.path, "ran") }

// prepareOrigin writes an incarnation ID into a directory without data, unless it already has one. The ID
// is replaced if the token floor has changed, because peers may have decided on the earlier
// floor, or if the floor was taken from a clock that has since been set back: the next
// cluster created with the current time as its floor would start below it.
func (dir *Dir) prepareOrigin(cfg Config) error {
	origin, hasOrigin, err := staging.ReadOrigin(dir.path)
	if err != nil {
		return err
	}

	decision, err := dir.Decision()
	switch {
	case err != nil:
		return err
	case decision != nil && !hasOrigin:
		return errors.New("it has a decision.json, but no origin.json; empty the directory")
	case !hasOrigin && dir.hasStaged(): // origin.json is always written first
		return errors.New("it has an origin.db, but no origin.json; move the directory away, and restore the snapshot again")
	case decision != nil:
		return checkDecidedFloor(origin, *decision, cfg)
	case hasOrigin && origin.Snapshot != "":
		return nil
	}

	floor, err := proposedFloor(cfg)
	if err != nil {
		return err
	}
	if hasOrigin && dir.wasGiven(cfg.TokenFloor) && (cfg.TokenFloor != 0 || origin.Floor <= floor) {
		return nil
	}

	// Remove the old floor first: after a crash here, it must not be taken for the floor
	// of the new incarnation ID.
	if err := os.Remove(dir.identityPath()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("replace identity: %w", err)
	}
	return staging.WriteOrigin(dir.path, staging.Origin{IncarnationID: newIncarnationID(), Floor: floor})
}

// checkDecidedFloor returns an error if the configured floor differs from the one that was
// decided on.
func checkDecidedFloor(origin staging.Origin, d bootstrap.Decision, cfg Config) error {
	if origin.Snapshot != "" || cfg.TokenFloor == 0 || cfg.TokenFloor == d.Floor {
		return nil
	}
	return fmt.Errorf("%w: it was created with token floor %d, but is being started with %d; "+
		"use the original floor, or empty the directories of all members",
		bootstrap.ErrInterrupted, d.Floor, cfg.TokenFloor)
}

func newIncarnationID() string {
	id := make([]byte, 16)
	_, _ = rand.Read(id) // never fails
	return hex.EncodeToString(id)
}

// proposedFloor returns the floor that this member proposes. The default is the
// current time, which is above every revision of a cluster that has made fewer than a million
// writes per second since 1970.
func proposedFloor(cfg Config) (int64, error) {
	if cfg.TokenFloor == 0 {
		return staging.ClockFloor(time.Now())
	}
	return cfg.TokenFloor, nil
}

// wasGiven reports whether the last start without data was configured with this floor.
func (dir *Dir) wasGiven(floor int64) bool {
	id, err := readIdentity(dir.identityPath())
	return err == nil && id.TokenFloor == floor
}

// Decision returns the recorded decision, or nil if there is none.
func (dir *Dir) Decision() (*bootstrap.Decision, error) {
	data, err := os.ReadFile(dir.decisionPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read decision: %w", err)
	}

	var d bootstrap.Decision
	if err := json.Unmarshal(data, &d); err != nil {
		return nil, fmt.Errorf("its decision.json is damaged (%w); empty the directory", err)
	}
	if len(d.IncarnationIDs) == 0 {
		return nil, errors.New("its decision.json is damaged (it lists no members); empty the directory")
	}
	return &d, nil
}

// RecordDecision stores a decision. It is called at most once for each directory.
func (dir *Dir) RecordDecision(d bootstrap.Decision) error {
	return disk.ReplaceJSON(dir.decisionPath(), d)
}

// Ran reports whether etcd's log has ever existed here.
func (dir *Dir) Ran() bool {
	_, err := os.Lstat(dir.ranPath())
	return !errors.Is(err, fs.ErrNotExist)
}

// MarkRan records that etcd has run here. It is called after etcd's log was created, and
// before clients are served.
func (dir *Dir) MarkRan() error {
	if dir.Ran() {
		return nil
	}

	const text = "etcd has run in this directory; do not delete this file or the data next to it separately\n"
	if err := disk.Replace(dir.ranPath(), []byte(text)); err != nil {
		return fmt.Errorf("note that the member ran: %w", err)
	}
	return nil
}
