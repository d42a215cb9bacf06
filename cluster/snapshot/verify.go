package snapshot

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/storage/schema"

	"github.com/fencelock/fencelock/cluster/internal/clusterid"
)

// Info describes a snapshot file.
type Info struct {
	Path     string
	SHA256   string    // hex checksum of the database, stored at the end of the file
	Size     int64     // file size in bytes
	Modified time.Time // when the file was saved, unless it was copied since
	Revision int64     // the store's revision: no token is higher
	Keys     int       // number of keys
	Locks    int       // locks and semaphores with claims
	Fences   int
	Leases   int
	Version  string // etcd's storage version; empty if unknown

	// Term and Index identify the last entry of the Raft log that the snapshot includes. Of two snapshots of one cluster,
	// the newer one has the higher term, or the same term and the higher index. Revisions can mislead, because the log of
	// a deposed leader may end in writes that the cluster never accepted.
	Term, Index uint64

	// ClusterID is the ID of the cluster that the snapshot is from. It is 0 if the file does not say, because its data
	// comes from a plain etcd or from a member of an earlier release.
	ClusterID uint64

	// Members are the cluster's members at the time, sorted by name. They identify the cluster even without a ClusterID,
	// because no other fencelock cluster has a member with one of their IDs.
	Members []Member
}

// Verify reads a whole snapshot file: its checksum, all pages of the database, and all
// keys. Locks and fences are counted in the given namespaces, in the default one, and in
// those detected by their fences.
func Verify(ctx context.Context, path string, namespaces ...string) (Info, error) {
	info, err := verify(ctx, path, namespaces, func(*bbolt.Tx, *content) error { return nil })
	if err != nil {
		return Info{}, fmt.Errorf("verify snapshot: %w", err)
	}
	return info, nil
}

// verify calls use with the content of the file, after checking that it is complete.
func verify(ctx context.Context, path string, namespaces []string, use func(*bbolt.Tx, *content) error) (Info, error) {
	s, err := namedSpaces(namespaces)
	if err != nil {
		return Info{}, err
	}
	info, err := readFile(ctx, path)
	if err != nil {
		return Info{}, err
	}

	err = view(path, func(tx *bbolt.Tx) error {
		if err := checkPages(tx); err != nil {
			return err
		}
		c, err := scan(ctx, tx, s)
		if err != nil {
			return err
		}
		info.add(tx, c)
		if info.Members, err = members(tx); err != nil {
			return err
		}
		return use(tx, c)
	})
	return info, err
}

func readFile(ctx context.Context, path string) (Info, error) {
	sum, _, err := checkSum(ctx, path)
	if err != nil {
		return Info{}, err
	}
	stat, err := os.Stat(path)
	if err != nil {
		return Info{}, err
	}
	return Info{Path: path, SHA256: sum, Size: stat.Size(), Modified: stat.ModTime()}, nil
}

func (i *Info) add(tx *bbolt.Tx, c *content) {
	i.Revision = c.revision
	i.Keys = len(c.live)
	i.Locks = c.locks()
	i.Fences = c.count(func(e entry) bool { return e.fence })
	i.Leases = leases(tx)
	i.Version = string(tx.Bucket(schema.Meta.Name()).Get(schema.MetaStorageVersionName))
	i.Term = metaNumber(tx, schema.MetaTermKeyName)
	i.Index = metaNumber(tx, schema.MetaConsistentIndexKeyName)
	i.ClusterID = clusterid.Read(tx)
}

// metaNumber returns a number from etcd's bucket "meta", or 0 if it is missing.
func metaNumber(tx *bbolt.Tx, name []byte) uint64 {
	value := tx.Bucket(schema.Meta.Name()).Get(name)
	if len(value) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(value)
}
