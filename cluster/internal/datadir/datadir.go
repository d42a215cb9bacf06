// Package datadir manages a member's data directory, and makes sure that only one member, and
// always the same one, uses it.
//
//	lock           locked while a member runs
//	member/        etcd's log and database
//	history/       who held which lock, see package recorder
//	member.json    the name and the peers of the member that the directory belongs to
//	origin.json    its incarnation ID and token floor, written before the first start
//	decision.json  what the members of a new cluster have agreed on
//	join.json      present if the member was added to a running cluster
//	issuer-*.json  the last known keys of an issuer of JWTs, see package issuers
//	ran            present once etcd's log has existed; if the log is missing then, data was lost
package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/disk"
	"github.com/fencelock/fencelock/cluster/internal/integrity"
)

var (
	// ErrInUse means that another member or tool is using the directory.
	ErrInUse = errors.New("in use; stop the member that is using it, or use another directory")

	// ErrForeign means that the directory belongs to another member, cluster or program.
	ErrForeign = errors.New("not this member's directory")
)

// Config describes the member that wants to use a directory.
type Config struct {
	Name       string
	Peers      map[string][]string // sorted peer URLs of all members, by name
	Listen     []string            // URLs for peers and clients
	ListenPeer []string            // those of Listen that are for peers
	TokenFloor int64               // 0 derives the floor from the clock

	Heartbeat, Election time.Duration

	Logger *zap.Logger
}

// Dir is a data directory that this process has locked.
type Dir struct {
	path string
	lock *os.File

	hasPeers bool // set by Claim
}

// Open creates and locks the data directory. The caller must not write there before [Dir.Claim] has succeeded.
func Open(path string, log *zap.Logger) (*Dir, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	if err := disk.CheckNotNested(path); err != nil {
		return nil, fmt.Errorf("data directory %s: %w: %w", path, ErrForeign, err)
	}

	if err := create(path, log); err != nil {
		return nil, err
	}
	lock, err := lockFile(filepath.Join(path, "lock"), os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}
	return &Dir{path: path, lock: lock}, nil
}

// Addresses returns the member's own peer URLs and listen URLs from member.json, without locking the
// directory. They are empty if that file cannot be read, which Claim will report.
func Addresses(path string) (peer, listen []string, hasData bool) {
	dir := Dir{path: path}
	if !dir.HasData() {
		return nil, nil, false
	}
	id, _ := readIdentity(dir.identityPath())
	return id.Peers[id.Name], id.Listen, true
}

// Close unlocks the directory.
func (dir *Dir) Close() { unlockFile(dir.lock) }

// Path returns the directory's absolute path.
func (dir *Dir) Path() string { return dir.path }

// HistoryPath returns the path of the folder for the history, which may not exist.
func (dir *Dir) HistoryPath() string { return filepath.Join(dir.path, "history") }

// ProbeWrite writes one block to the lock file, which is open already, to find out whether the disk
// hangs. Without sync, the page cache may take the write. Errors are left to etcd's own writes.
func (dir *Dir) ProbeWrite(sync bool) {
	if _, err := dir.lock.WriteAt([]byte("\n"), 0); err != nil || !sync {
		return
	}
	if file, err := dir.lock.SyscallConn(); err == nil { // keeps the descriptor open if Close is called meanwhile
		_ = file.Control(func(uintptr) { _ = fileutil.Fdatasync(dir.lock) })
	}
}

func (dir *Dir) identityPath() string { return filepath.Join(dir.path, "member.json") }

// StorePath returns the path of etcd's database, which may not exist.
func (dir *Dir) StorePath() string { return filepath.Join(dir.path, "member", "snap", "db") }

// HasData reports whether the directory contains an etcd write-ahead log.
func (dir *Dir) HasData() bool { return wal.Exist(filepath.Join(dir.path, "member", "wal")) }

// Claim records the owner of a new directory. If the directory has data, Claim reads all of it to check that
// it is sound and belongs to this member, and that the other members can still reach this one. It changes nothing in a
// directory that it refuses.
func (dir *Dir) Claim(cfg Config) error {
	if !dir.HasData() && !dir.Ran() {
		if err := dir.prepareOrigin(cfg); err != nil {
			return err
		}
		return writeIdentity(dir.identityPath(), identityOf(cfg))
	}

	have, err := readIdentity(dir.identityPath())
	if errors.Is(err, ErrForeign) && dir.Ran() {
		return fmt.Errorf("%w; %s", err, identityAdvice(cfg.Name))
	}
	if errors.Is(err, ErrForeign) {
		return fmt.Errorf("%w; use another directory", err)
	}
	if err != nil {
		return err
	}

	stored, err := dir.checkData()
	if err != nil {
		return err
	}
	if stored.Self == cfg.Name && have.Name != cfg.Name {
		return fmt.Errorf("%w: its member.json names %q, but its data does not; %s", ErrForeign, have.Name, identityAdvice(cfg.Name))
	}
	if err := have.admits(identityOf(cfg), stored.Peers); err != nil {
		return err
	}

	dialed, members := stored.SelfURLs, stored.Count
	if len(dialed) == 0 && dir.HasData() { // the first start ended before the database listed this member
		dialed, members = have.Peers[have.Name], len(have.Peers)
	}
	dir.hasPeers = members > 1
	if dir.hasPeers {
		if err := have.checkReachable(cfg, dialed); err != nil {
			return err
		}
	}

	return dir.noteStart(cfg, have)
}

// Unclaim undoes Claim in a directory without data, so that the next start proposes a new token floor, and a snapshot
// can be restored there. A directory that has recorded a decision stays claimed.
func (dir *Dir) Unclaim() error {
	if decision, err := dir.Decision(); err != nil || decision != nil {
		return err
	}
	return os.Remove(dir.identityPath())
}

// HasPeers reports whether Claim has found the data of a cluster with more than one member.
func (dir *Dir) HasPeers() bool { return dir.hasPeers }

// checkData makes sure that etcd's files are sound, and returns the members in the database. There may be
// none yet, after a crash during the first start.
func (dir *Dir) checkData() (integrity.Members, error) {
	if !dir.HasData() {
		return integrity.Members{}, nil
	}
	members, err := integrity.Files(dir.path).Check()
	if errors.Is(err, integrity.ErrLocked) { // etcd would wait forever
		err = fmt.Errorf("database: %w", ErrInUse)
	}
	return members, err
}

// noteStart records the settings that may change between starts, and warns if the heartbeat or election timeout has changed.
func (dir *Dir) noteStart(cfg Config, last identity) error {
	now := identityOf(cfg).timing
	if last.timing == now && slices.Equal(last.Listen, cfg.Listen) {
		return nil
	}

	if last.timing != now && last.timing != (timing{}) { // a handwritten file has no timing
		cfg.Logger.Warn("--heartbeat or --election has changed since the last start; "+
			"they have to be the same on all members: restart the others with the new values, one at a time",
			zap.Stringer("last", last.timing), zap.Stringer("now", now))
	}

	last.timing = now
	last.Listen = cfg.Listen
	if !dir.hasPeers {
		last.ListenPeer = cfg.ListenPeer
	}
	return writeIdentity(dir.identityPath(), last)
}

// create creates the directory. It keeps the mode of an existing directory, which others may use too.
// etcd's own directory in it always has mode 0700.
func create(path string, log *zap.Logger) error {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}

	// Kubernetes shares a volume with its pod through a group, and the member cannot change that mode.
	shared := info.Mode()&fs.ModeSetgid != 0
	if open := info.Mode().Perm() & 0o077; open != 0 && !shared && runtime.GOOS != "windows" {
		log.Warn("the data directory is open to other users; chmod 700 it",
			zap.String("path", path), zap.Stringer("mode", fs.FileMode(info.Mode().Perm())))
	}
	return nil
}
