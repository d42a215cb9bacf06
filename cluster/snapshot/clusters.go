package snapshot

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime/debug"
	"slices"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/schema"
)

// Member is a member of the cluster that a snapshot is from.
type Member struct {
	ID   uint64
	Name string // empty if the member had been added, but had not joined yet
}

// members returns the present members in a database, sorted by name.
func members(tx *bbolt.Tx) ([]Member, error) {
	bucket := tx.Bucket(schema.Members.Name())
	if bucket == nil {
		return nil, nil
	}

	var list []Member
	err := bucket.ForEach(func(id, value []byte) error {
		var m membership.Member
		if err := json.Unmarshal(value, &m); err != nil {
			return fmt.Errorf("%w: the member %.20q cannot be read", ErrDamaged, id)
		}
		list = append(list, Member{ID: uint64(m.ID), Name: m.Name})
		return nil
	})
	slices.SortStableFunc(list, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return list, err
}

// LastOfOtherClusters returns those of the older files that are the last snapshot of a cluster other than that of
// the snapshot current. Both older and the result are sorted from oldest to newest. A restored cluster is another cluster.
//
// A damaged file never counts as a cluster's last snapshot. Files that cannot be read, for example for lack of permission,
// count as the snapshots of one more cluster.
//
// Not every snapshot has its cluster's ID. But each lists every member that the cluster has ever had, and the IDs of
// the first members are derived from random numbers. So two snapshots are of one cluster if they share a member.
func LastOfOtherClusters(ctx context.Context, current string, older []string) ([]string, error) {
	seen, err := memberIDs(current)
	if err != nil {
		return nil, fmt.Errorf("read the members in a snapshot: %w", err)
	}

	var last []string
	for _, path := range slices.Backward(older) {
		ids, err := memberIDs(path)
		if err != nil {
			ids = map[string]bool{"unreadable": true}
		}
		if overlap(seen, ids) {
			continue
		}

		// Only the checksum shows damage. An intact database can fail to open too, as when another program has locked it.
		_, _, err = checkSum(ctx, path)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if !errors.Is(err, ErrDamaged) {
			last = append(last, path)
			maps.Copy(seen, ids)
		}
	}
	slices.Reverse(last)
	return last, nil
}

// memberIDs returns the IDs of the present and the removed members in a snapshot, without verifying it.
func memberIDs(path string) (map[string]bool, error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // a damaged page may point beyond the file

	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(checkHead(f), f.Close()); err != nil { // bbolt would try to initialize an empty file
		return nil, err
	}

	ids := map[string]bool{}
	err = view(path, func(tx *bbolt.Tx) error {
		for _, name := range [][]byte{schema.Members.Name(), schema.MembersRemoved.Name()} {
			bucket := tx.Bucket(name)
			if bucket == nil {
				continue
			}
			cursor := bucket.Cursor()
			for id, _ := cursor.First(); id != nil; id, _ = cursor.Next() {
				ids[string(id)] = true
			}
		}
		if len(ids) == 0 {
			return fmt.Errorf("%s: %w: it lists no members", path, ErrDamaged)
		}
		return nil
	})
	return ids, err
}

func overlap(a, b map[string]bool) bool {
	for id := range a {
		if b[id] {
			return true
		}
	}
	return false
}
