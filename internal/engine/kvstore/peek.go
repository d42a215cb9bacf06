package kvstore

import (
	"cmp"
	"context"
	"fmt"
	"iter"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/scan"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Peek reads a record without passing the fence. It is for display: the record may change at any
// time, so a write must not depend on it.
func Peek(ctx context.Context, c *core.Core, lock, key string) (kv.Record, error) {
	if err := cmp.Or(fencing.CheckName(lock), fencing.CheckKey(key)); err != nil {
		return kv.Record{}, err
	}
	r := records{prefix: c.Space.Records(lock)}
	found, err := peek(ctx, c, lock, r.get(key))
	if err != nil {
		return kv.Record{}, err
	}
	return r.one(key, found), nil
}

// PeekList is like [Peek], for the records whose keys begin with prefix.
func PeekList(ctx context.Context, c *core.Core, lock, prefix string) ([]kv.Record, error) {
	if err := cmp.Or(fencing.CheckName(lock), CheckKeyPrefix(prefix)); err != nil {
		return nil, err
	}
	r := records{prefix: c.Space.Records(lock)}
	found, err := peek(ctx, c, lock, r.list(prefix))
	return r.all(found), err
}

func peek(ctx context.Context, c *core.Core, lock string, get clientv3.Op) ([]*mvccpb.KeyValue, error) {
	req := sessiontxn.Request{Op: fmt.Sprintf("peek at records of %q", lock), Locks: []string{lock}, Then: []clientv3.Op{get}}
	resp, err := sendRead(ctx, c, req)
	if err != nil {
		return nil, err
	}
	return resp.Found(0), nil
}

// PeekAll is like [Peek], for all records of the locks whose names begin with one of the prefixes. There must be at
// least one, and they must be sorted and must not overlap. It reads page by page, at one revision. If it fails, it
// yields an error and stops.
func PeekAll(ctx context.Context, c *core.Core, prefixes ...string) iter.Seq2[kv.LockRecord, error] {
	return func(yield func(kv.LockRecord, error) bool) {
		var s scan.Scanner
		var pending []string
		for _, prefix := range prefixes {
			if err := fencing.CheckPrefix(prefix); err != nil {
				yield(kv.LockRecord{}, err)
				return
			}
			s.Within = append(s.Within, c.Space.RecordRanges(prefix)...)
			pending = append(pending, c.PendingWrites.Locks(prefix)...)
		}

		op := "peek at records"
		if len(prefixes) == 1 && prefixes[0] != "" {
			op += fmt.Sprintf(" under %q", prefixes[0])
		}

		limited, cancel := c.Conn.WithTimeout(ctx)
		defer cancel()
		if err := awaitPending(limited, c, op, pending); err != nil {
			yield(kv.LockRecord{}, err)
			return
		}
		peekPages(ctx, c, op, prefixes, &s, yield)
	}
}

// A Cursor is a place in a listing. The zero Cursor is its start.
type Cursor struct {
	Revision  int64  // at which the listing is read
	Window    int    // see [scan.Scanner]
	Lock, Key string // the last record so far
}

// PeekFrom is like [PeekAll] for a caller that reads a listing in parts. It starts after the cursor, and moves the cursor
// past each record that the loop accepts by continuing.
func PeekFrom(ctx context.Context, c *core.Core, prefix string, cursor *Cursor) iter.Seq2[kv.LockRecord, error] {
	return func(yield func(kv.LockRecord, error) bool) {
		if err := fencing.CheckPrefix(prefix); err != nil {
			yield(kv.LockRecord{}, err)
			return
		}

		s := scan.Scanner{Within: c.Space.RecordRanges(prefix), Revision: cursor.Revision, Window: cursor.Window}
		if cursor.Revision != 0 {
			s.From = c.Space.Record(cursor.Lock, cursor.Key) + "\x00"
		}
		peekPages(ctx, c, fmt.Sprintf("peek at records under %q", prefix), []string{prefix}, &s, func(r kv.LockRecord, err error) bool {
			if !yield(r, err) {
				return false
			}
			*cursor = Cursor{Revision: s.Revision, Window: s.Window, Lock: r.Lock, Key: r.Key}
			return true
		})
	}
}

// PeekLock is like [PeekAll], for the records of one lock whose keys begin with prefix.
func PeekLock(ctx context.Context, c *core.Core, lock, prefix string) iter.Seq2[kv.LockRecord, error] {
	return func(yield func(kv.LockRecord, error) bool) {
		if err := cmp.Or(fencing.CheckName(lock), CheckKeyPrefix(prefix)); err != nil {
			yield(kv.LockRecord{}, err)
			return
		}
		s := scan.Scanner{Prefix: c.Space.Record(lock, prefix)}
		peekPages(ctx, c, fmt.Sprintf("peek at records of %q", lock), []string{lock}, &s, yield)
	}
}

// peekPages yields the records among the keys that s reads. They belong to the given lock names or prefixes.
func peekPages(ctx context.Context, c *core.Core, op string, names []string, s *scan.Scanner, yield func(kv.LockRecord, error) bool) {
	for found, err := range readPages(ctx, c, op, s) {
		if err != nil {
			yield(kv.LockRecord{}, conn.ExplainDenial(err, names...))
			return
		}

		key := c.Space.Parse(string(found.Key))
		if key.Type != keys.RecordKey { // another tool has written it
			continue
		}
		r := records{prefix: c.Space.Records(key.Name)}
		if listed := r.all([]*mvccpb.KeyValue{found}); len(listed) > 0 && !yield(kv.LockRecord{Lock: key.Name, Record: listed[0]}, nil) {
			return
		}
	}
}
