package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"go.etcd.io/bbolt"
	boltErrors "go.etcd.io/bbolt/errors"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/disk"
)

// dataDir is a data directory that this process has locked.
type dataDir struct {
	path string
	lock *os.File
}

// openDataDir creates and locks the data directory, and checks that its data, if any,
// belongs to this member. In a directory that it refuses it only adds the lock file.
func openDataDir(cfg Config) (*dataDir, error) {
	path, err := filepath.Abs(cfg.DataDir)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	if err := makeDataDir(path, cfg.Logger); err != nil {
		return nil, err
	}
	lock, err := lockFile(filepath.Join(path, "lock"))
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}
	dir := &dataDir{path: path, lock: lock}
	if err := dir.ensureOwner(cfg); err != nil {
		dir.close()
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}
	return dir, nil
}

func (dir *dataDir) close() { _ = dir.lock.Close() }

func (dir *dataDir) identityPath() string { return filepath.Join(dir.path, "member.json") }
func (dir *dataDir) storePath() string    { return filepath.Join(dir.path, "member", "snap", "db") }

// hasData reports whether the directory has a log of etcd.
func (dir *dataDir) hasData() bool { return wal.Exist(filepath.Join(dir.path, "member", "wal")) }

// ensureOwner records the owner of a new directory, or checks it.
func (dir *dataDir) ensureOwner(cfg Config) error {
	if !dir.hasData() && !dir.ran() {
		if err := dir.prepareOrigin(cfg); err != nil {
			return err
		}
		return writeIdentity(dir.identityPath(), identityOf(cfg))
	}
	have, err := readIdentity(dir.identityPath())
	if err != nil {
		return err
	}
	stored, err := storedMembers(dir.storePath())
	if err != nil {
		return err
	}
	if err := have.admits(identityOf(cfg), stored); err != nil {
		return err
	}
	warnMoved(cfg, stored)
	return dir.noteTiming(cfg, have)
}

// warnMoved warns if the member is restarted with a new address, which the others will not
// learn.
func warnMoved(cfg Config, stored map[string][]string) {
	known, want := slices.Sorted(slices.Values(stored[cfg.Name])), identityOf(cfg).Peers[cfg.Name]
	if len(known) > 0 && !slices.Equal(known, want) {
		cfg.Logger.Warn("the other members dial this one at the address it joined with, not at its current one; "+
			"to move it, let a new member join there, and remove this one", zap.Strings("known", known), zap.Strings("this start", want))
	}
}

// noteTiming warns if heartbeat or election have changed since the last start.
func (dir *dataDir) noteTiming(cfg Config, last identity) error {
	now := identityOf(cfg).timing
	if last.timing == now {
		return nil
	}
	if last.timing != (timing{}) {
		cfg.Logger.Warn("--heartbeat or --election has changed since the last start; they have to be the same on all members: restart the others with the new values, one at a time",
			zap.Stringer("last", last.timing), zap.Stringer("now", now))
	}
	last.timing = now
	return writeIdentity(dir.identityPath(), last)
}

// makeDataDir does not change the mode of an existing directory, which others may use too.
// etcd's own directory in it always has mode 0700.
func makeDataDir(path string, log *zap.Logger) error {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	if open := info.Mode().Perm() & 0o077; open != 0 && runtime.GOOS != "windows" {
		log.Warn("the data directory is open to other users; chmod 700 it",
			zap.String("path", path), zap.Stringer("mode", fs.FileMode(info.Mode().Perm())))
	}
	return nil
}

// identity is the content of member.json: the member that started in this directory first.
// etcd ignores name and peers on a restart, so without this check a command for one cluster,
// run on the directory of another, would serve the other's locks.
type identity struct {
	Name  string              `json:"name"`
	Peers map[string][]string `json:"peers"` // peer URLs of all members by name, as first given

	TokenFloor string `json:"tokenFloor,omitempty"` // as last given before there was data

	timing // of the last start
}

// timing must be the same on all members. They compare it on the first start; after that,
// each member only notices changes to its own.
type timing struct {
	Heartbeat time.Duration `json:"heartbeat,omitempty"` // in nanoseconds, as Election
	Election  time.Duration `json:"election,omitempty"`
}

// String formats t for the log.
func (t timing) String() string {
	return fmt.Sprintf("--heartbeat %v --election %v", t.Heartbeat, t.Election)
}

func identityOf(cfg Config) identity {
	id := identity{Name: cfg.Name, Peers: map[string][]string{}, TokenFloor: floorText(cfg), timing: timing{cfg.Heartbeat, cfg.Election}}
	a, _ := cfg.addresses() // cfg is valid
	for name, urls := range a.peers {
		id.Peers[name] = sorted(urls)
	}
	return id
}

// admits reports whether the member want may use the directory of id. The list of peers may have
// changed since, but at least one of want's peers must be known, from member.json or from
// stored, the members in the database.
func (id identity) admits(want identity, stored map[string][]string) error {
	if want.Name != id.Name {
		return fmt.Errorf("%w: it belongs to member %q, and this is %q; use that name, or another directory",
			ErrForeignDataDir, id.Name, want.Name)
	}
	if err := id.movedTo(want, stored); err != nil {
		return err
	}
	others := 0
	for name, urls := range want.Peers {
		if name == id.Name {
			continue
		}
		if others++; knows(id.Peers, name, urls) || knows(stored, name, urls) {
			return nil
		}
	}
	if others == 0 {
		return nil
	}
	return fmt.Errorf("%w: its cluster is %v, and none of %v is in it; use those peers, or another directory",
		ErrForeignDataDir, names(id.Peers, stored), names(want.Peers))
}

// movedTo refuses a start at the address of another member: the others would mistake the two
// for each other.
func (id identity) movedTo(want identity, stored map[string][]string) error {
	members := stored
	if len(members) == 0 {
		members = id.Peers
	}
	for _, u := range want.Peers[id.Name] {
		for name, urls := range members {
			if name != id.Name && name != "" && slices.Contains(urls, u) { // this one has no name there before it has run
				return fmt.Errorf("%w: it belongs to member %q at %s, but is being started at %s, which is the address of member %q; start each member at its own address",
					ErrForeignDataDir, id.Name, strings.Join(members[id.Name], ","), u, name)
			}
		}
	}
	return nil
}

func knows(members map[string][]string, name string, urls []string) bool {
	if _, ok := members[name]; ok {
		return true
	}
	for _, have := range members {
		for _, u := range urls {
			if slices.Contains(have, u) {
				return true
			}
		}
	}
	return false
}

func names(members ...map[string][]string) []string {
	all := map[string]bool{}
	for _, m := range members {
		for name := range m {
			all[name] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}

func readIdentity(path string) (id identity, err error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return id, fmt.Errorf("%w: it holds etcd data, but no member.json; use another directory", ErrForeignDataDir)
	}
	if err != nil {
		return id, fmt.Errorf("read identity: %w", err)
	}
	if err := json.Unmarshal(data, &id); err != nil || id.Name == "" {
		return id, fmt.Errorf("%w: its member.json is damaged (%v)", ErrForeignDataDir, err)
	}
	return id, nil
}

// writeIdentity replaces the file atomically and syncs it.
func writeIdentity(path string, id identity) error { return disk.ReplaceJSON(path, id) }

// storeLockWait is how long to wait for another process to close the database. bbolt tries
// every 50 ms.
const storeLockWait = 200 * time.Millisecond

// storedMembers returns the members in the database. A database that is locked or damaged is
// an error here; etcd would wait forever, or panic. There may be no members yet, after a
// crash during the first start.
func storedMembers(path string) (members map[string][]string, err error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && info.Size() == 0) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("open database: %w", err)
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: storeLockWait})
	if errors.Is(err, boltErrors.ErrTimeout) {
		return nil, fmt.Errorf("database: %w", ErrInUse)
	}
	if err != nil {
		return nil, damaged(err)
	}
	defer func() {
		if p := recover(); p != nil { // bbolt panics if pages are invalid
			err = damaged(fmt.Errorf("%v", p))
		}
		err = errors.Join(err, db.Close())
	}()
	err = db.View(func(tx *bbolt.Tx) error {
		members, err = readMembers(tx)
		return err
	})
	return members, err
}

func damaged(err error) error {
	return fmt.Errorf("open database: %w; replace this member, or restore a snapshot", err)
}

// readMembers reads etcd's bucket of members, JSON of membership.Member.
func readMembers(tx *bbolt.Tx) (map[string][]string, error) {
	bucket := tx.Bucket([]byte("members"))
	if bucket == nil {
		return nil, nil
	}
	members := map[string][]string{}
	err := bucket.ForEach(func(_, value []byte) error {
		var m struct {
			Name     string   `json:"name"`
			PeerURLs []string `json:"peerURLs"`
		}
		if err := json.Unmarshal(value, &m); err != nil {
			return fmt.Errorf("read database: member: %w", err)
		}
		members[m.Name] = append(members[m.Name], m.PeerURLs...) // an added member has no name before it runs
		return nil
	})
	return members, err
}
