package staging

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/disk"
)

// LockWait is how long to wait for another process to close a database.
const LockWait = 200 * time.Millisecond

// Membership describes the cluster that a member with staged data belongs to, in etcd's
// terms. All fields except Name and PeerURLs are the same on all members.
type Membership struct {
	Name           string   // this member's name
	ClusterToken   string   // distinguishes clusters with the same addresses
	InitialCluster string   // all members: "a=http://…,b=http://…"
	PeerURLs       []string // this member's URLs, as listed in InitialCluster
	RestoredAt     int64    // when the last member's snapshot was restored, in Unix seconds; 0 if none was
}

// Apply makes the staged database the data of a member. Afterwards dir/member is either
// complete or missing. If it exists already, Apply does nothing, so that an interrupted
// start can continue.
func Apply(dir string, m Membership) error {
	member := filepath.Join(dir, memberFolder)
	if _, err := os.Stat(member); !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	cluster, err := m.cluster()
	if err != nil {
		return fmt.Errorf("apply %s: %w", OriginDB, err)
	}

	err = os.RemoveAll(member + disk.Part) // left behind by a process that was killed
	if err == nil {
		err = build(dir, member+disk.Part, cluster, m)
	}
	if err != nil {
		return fmt.Errorf("apply %s: %w", OriginDB, errors.Join(err, os.RemoveAll(member+disk.Part)))
	}
	return disk.Complete(member)
}

// Size returns the size of the staged database in bytes, as etcd will count it against the quota. The file may be
// larger. If the database is missing or damaged, Size returns 0, and leaves it to [Apply] to explain that.
func Size(dir string) (bytes int64) {
	db, err := bbolt.Open(filepath.Join(dir, OriginDB), 0o600, &bbolt.Options{Timeout: LockWait, ReadOnly: true})
	if err != nil {
		return 0
	}
	defer db.Close()

	_ = db.View(func(tx *bbolt.Tx) error { // fails only if the database is closed
		bytes = tx.Size()
		return nil
	})
	return bytes
}

// cluster returns the cluster after checking m like etcd does.
func (m Membership) cluster() (*membership.RaftCluster, error) {
	own, err := types.NewURLs(m.PeerURLs)
	if err != nil {
		return nil, err
	}
	all, err := types.NewURLsMap(m.InitialCluster)
	if err != nil {
		return nil, err
	}

	server := config.ServerConfig{
		Logger: zap.NewNop(), Name: m.Name, PeerURLs: own,
		InitialPeerURLsMap: all, InitialClusterToken: m.ClusterToken,
	}
	if err := server.VerifyBootstrap(); err != nil {
		return nil, err
	}
	return membership.NewClusterFromURLsMap(zap.NewNop(), m.ClusterToken, all)
}

// build writes to folder what etcd would have written on its first start.
func build(dir, folder string, cluster *membership.RaftCluster, m Membership) error {
	snapDir, walDir := filepath.Join(folder, "snap"), filepath.Join(folder, "wal")
	if err := os.MkdirAll(snapDir, 0o700); err != nil {
		return err
	}
	if err := copyStaged(dir, filepath.Join(snapDir, "db")); err != nil {
		return err
	}

	last, err := writeLog(walDir, snapDir, cluster, m.Name)
	if err != nil {
		return err
	}
	if err := putCluster(filepath.Join(snapDir, "db"), cluster, last, m.RestoredAt); err != nil {
		return err
	}
	return disk.SyncTree(folder)
}

// copyStaged copies dir's origin.db, and checks that it matches the origin.
func copyStaged(dir, to string) error {
	o, ok, err := ReadOrigin(dir)
	if err != nil {
		return err
	}

	got, err := copyFile(filepath.Join(dir, OriginDB), to)
	if errors.Is(err, fs.ErrNotExist) && ok && o.Snapshot != "" {
		return fmt.Errorf(`%w: a restore into this directory was interrupted; `+
			`empty the directory and run "fencelock snapshot restore" again`, err)
	}
	if err != nil {
		return err
	}

	if ok && o.Snapshot != "" && o.Snapshot != got {
		return fmt.Errorf("its SHA-256 is %s, and %s says %s: it was changed or damaged since it was staged; %s",
			got, OriginFile, o.Snapshot, startOver)
	}
	return nil
}

// copyFile copies a file and returns its SHA-256 in hex.
func copyFile(from, to string) (string, error) {
	source, err := os.Open(from)
	if err != nil {
		return "", err
	}
	defer func() { _ = source.Close() }()

	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return "", err
	}

	h := sha256.New()
	_, err = io.Copy(io.MultiWriter(target, h), source)
	return hex.EncodeToString(h.Sum(nil)), errors.Join(err, target.Close())
}

// putCluster stores the cluster's members and the time of its restore in the database, and records that the log has
// been applied up to the entry last.
func putCluster(path string, cluster *membership.RaftCluster, last uint64, restoredAt int64) error {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: LockWait, NoFreelistSync: true})
	if err != nil {
		return fmt.Errorf("open database: %w", err)
	}

	err = db.Update(func(tx *bbolt.Tx) error {
		if restoredAt != 0 {
			if err := markRuns(tx, time.Unix(restoredAt, 0).UTC()); err != nil {
				return err
			}
		}

		members, err := tx.CreateBucketIfNotExists(schema.Members.Name())
		if err != nil {
			return err
		}
		for _, m := range cluster.Members() {
			value, err := json.Marshal(m)
			if err != nil {
				return err
			}
			if err := members.Put(schema.BackendMemberKey(m.ID), value); err != nil {
				return err
			}
		}

		meta, err := tx.CreateBucketIfNotExists(schema.Meta.Name())
		if err != nil {
			return err
		}
		return errors.Join(
			meta.Put(schema.MetaConsistentIndexKeyName, binary.BigEndian.AppendUint64(nil, last)),
			meta.Put(schema.MetaTermKeyName, binary.BigEndian.AppendUint64(nil, firstTerm)),
		)
	})
	if err = errors.Join(err, db.Close()); err != nil {
		return fmt.Errorf("write database: %w", err)
	}
	return nil
}
