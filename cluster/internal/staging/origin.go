package staging

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"github.com/fencelock/fencelock/cluster/internal/disk"
)

// These are the files in a staged data directory.
const (
	OriginFile   = "origin.json"
	OriginDB     = "origin.db"
	memberFolder = "member" // etcd's own directory
)

// startOver explains how to recover from damaged staged files.
const startOver = "move the directory away and start over; if a snapshot was restored into it, restore that again"

// Origin describes the initial state of a data directory.
type Origin struct {
	IncarnationID string // 32 random hex digits, different for each staging
	Snapshot      string // SHA-256 of origin.db in hex; empty if there is no snapshot
	Floor         int64  // all tokens are above it; 0 if there is none
	Source        string // the file and the revision that were restored, for the log
	RestoredAt    int64  // when the snapshot was restored, in Unix seconds; 0 if there is none
}

// origin is the JSON form of an Origin.
type origin struct {
	IncarnationID string `json:"birth"`
	Snapshot      string `json:"snapshot"`
	Floor         string `json:"floor"`
	Source        string `json:"source,omitempty"`
	RestoredAt    int64  `json:"restored_at,omitempty"`
}

// ReadOrigin returns the origin of a data directory, and false if it has none.
func ReadOrigin(dir string) (Origin, bool, error) {
	path := filepath.Join(dir, OriginFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Origin{}, false, nil
	}
	if err != nil {
		return Origin{}, false, fmt.Errorf("read origin: %w", err)
	}

	var in origin
	err = json.Unmarshal(text, &in)
	floor, floorErr := strconv.ParseInt(in.Floor, 10, 64)
	o := Origin{IncarnationID: in.IncarnationID, Snapshot: in.Snapshot, Floor: floor, Source: in.Source, RestoredAt: in.RestoredAt}
	err = errors.Join(err, floorErr)
	if err == nil {
		err = o.check()
	}
	if err != nil {
		return Origin{}, false, fmt.Errorf("%s is damaged: %w; %s", path, err, startOver)
	}

	if o.Snapshot != "" && o.RestoredAt == 0 { // an older release's restore records no time, but it wrote this file
		info, err := os.Stat(path)
		if err != nil {
			return Origin{}, false, fmt.Errorf("read origin: %w", err)
		}
		o.RestoredAt = info.ModTime().Unix()
	}
	return o, true, nil
}

// WriteOrigin replaces the origin of a data directory atomically and syncs it.
func WriteOrigin(dir string, o Origin) error {
	if err := o.check(); err != nil {
		return fmt.Errorf("write origin: %w", err)
	}
	out := origin{o.IncarnationID, o.Snapshot, strconv.FormatInt(o.Floor, 10), o.Source, o.RestoredAt}
	return disk.ReplaceJSON(filepath.Join(dir, OriginFile), out)
}

func (o Origin) check() error {
	switch {
	case !isHex(o.IncarnationID, 16):
		return fmt.Errorf("incarnation ID %q: want 32 hex digits", o.IncarnationID)
	case o.Snapshot != "" && !isHex(o.Snapshot, sha256.Size):
		return fmt.Errorf("snapshot %q: want 64 hex digits", o.Snapshot)
	case o.Snapshot == "" && o.Source != "":
		return fmt.Errorf("source %q: want a snapshot with it", o.Source)
	case o.Floor < 0:
		return fmt.Errorf("floor %d: want none, or one above 0", o.Floor)
	}
	return nil
}

func isHex(text string, size int) bool {
	raw, err := hex.DecodeString(text)
	return err == nil && len(raw) == size
}

// Digest returns the SHA-256 of a directory's origin.db in hex, or "" if there is none.
func Digest(dir string) (string, error) {
	sum, err := DigestOf(filepath.Join(dir, OriginDB))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("read %s: %w", OriginDB, err)
	}
	return sum, nil
}

// DigestOf returns the SHA-256 of a file in hex.
func DigestOf(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	h := sha256.New()
	_, err = io.Copy(h, f)
	return hex.EncodeToString(h.Sum(nil)), errors.Join(err, f.Close())
}
