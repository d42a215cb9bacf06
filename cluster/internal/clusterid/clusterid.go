// Package clusterid keeps the cluster's ID in a member's database, so that a snapshot says which cluster it is from.
//
// etcd has the ID only in its Raft log, which is no part of a snapshot. The ID is a hash of the first members' IDs, but it
// cannot be computed later, because the database does not say which members were the first.
//
// Each member writes the note by itself when it starts, without Raft. The note is outside the key space, so it takes no
// revision, needs no quota, and is not part of the hash that members compare. A member of an earlier release ignores it.
package clusterid

import (
	"strings"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/schema"
)

// key is in etcd's bucket "cluster". Its value is the IDs of the cluster and of the member that wrote it, in hex, with a space between.
const key = "fencelockClusterID"

// Write notes in a member's database which cluster it belongs to. The note reaches the disk with etcd's next commit.
func Write(db backend.Backend, cluster, member types.ID) {
	tx := db.BatchTx()
	tx.LockOutsideApply()
	defer tx.Unlock()
	tx.UnsafePut(schema.Cluster, []byte(key), []byte(cluster.String()+" "+member.String()))
}

// Read returns the ID of the cluster that a database belongs to, or 0 if the database does not say.
//
// A note counts only if its writer is or was a member. etcd's own restore replaces the members, but carries
// the note into the new cluster.
func Read(tx *bbolt.Tx) uint64 {
	cluster, writer, _ := strings.Cut(string(get(tx, schema.Cluster, key)), " ")
	id, err := types.IDFromString(cluster)
	if err != nil || (get(tx, schema.Members, writer) == nil && get(tx, schema.MembersRemoved, writer) == nil) {
		return 0
	}
	return uint64(id)
}

// get returns nil if the key or its bucket is missing.
func get(tx *bbolt.Tx, bucket backend.Bucket, key string) []byte {
	if b := tx.Bucket(bucket.Name()); b != nil {
		return b.Get([]byte(key))
	}
	return nil
}
