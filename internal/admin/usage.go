package admin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/scan"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Usage is the space that a group of keys takes up in the store, not counting old revisions.
type Usage struct {
	// Name is the name of one lock or, if it ends in "/", a prefix of names. If Outside is set, it is
	// a prefix of keys outside the namespace.
	Name    string
	Outside bool

	Keys, Records int64
	RequestIDs    int64
	Bytes         int64 // the total size of the keys and values
}

// wholeStore contains the keys of all namespaces, because UTF-8 text never begins with the byte 0xff.
var wholeStore = keys.Range{From: "\x00", To: "\xff"}

// Usage returns the usage of the locks and semaphores whose names begin with prefix, grouped
// by the names up to the next slash, the largest group first. With an empty prefix, it covers
// the whole store. It reads each key and value once.
func (c *Client) Usage(ctx context.Context, space keys.Space, prefix string) ([]Usage, error) {
	if err := fencing.CheckPrefix(prefix); err != nil {
		return nil, err
	}

	ranges := space.Ranges(prefix)
	if prefix == "" {
		ranges = []keys.Range{wholeStore}
	}

	groups := map[Usage]Usage{} // keyed by Name and Outside
	for _, r := range ranges {
		err := c.eachKey(ctx, r, false, func(kv *mvccpb.KeyValue) error {
			if key := string(kv.Key); key == keys.AuditKey || key == keys.AgesKey { // written by the members, and cannot be purged
				return nil
			}

			parsed := space.Parse(string(kv.Key))
			id := groupOf(parsed, string(kv.Key), prefix)
			group := cmp.Or(groups[id], id)
			group.Keys++
			group.Bytes += int64(len(kv.Key) + len(kv.Value))
			switch parsed.Type {
			case keys.RecordKey:
				group.Records++
			case keys.RequestKey:
				group.RequestIDs++
			}
			groups[id] = group
			return nil
		})
		if err != nil {
			return nil, err
		}
	}

	return slices.SortedFunc(maps.Values(groups), func(a, b Usage) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Name, b.Name))
	}), nil
}

// groupOf returns the Name and Outside of a key's group. A key that fencelock did not write is
// attributed to the prefix whose permissions cover it.
func groupOf(parsed keys.Key, key, prefix string) Usage {
	name := parsed.Name
	if parsed.Type == keys.UnknownKey {
		var ok bool
		if name, ok = parsed.Space.Below(key); !ok {
			return Usage{Name: upToSlash(key, 0), Outside: true}
		}
	}
	return Usage{Name: upToSlash(name, min(len(prefix), len(name)))}
}

// upToSlash returns s up to and including the first slash at or after from.
func upToSlash(s string, from int) string {
	if i := strings.IndexByte(s[from:], '/'); i >= 0 {
		return s[:from+i+1]
	}
	return s
}

// eachKey calls f for each key in r, in order. If a compaction interrupts the scan, it resumes at
// the current revision.
func (c *Client) eachKey(ctx context.Context, r keys.Range, keysOnly bool, f func(*mvccpb.KeyValue) error) error {
	get := func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
		resp, err := read(ctx, c, "read keys", func(ctx context.Context) (clientv3.OpResponse, error) { return c.etcd.Do(ctx, page) })
		return resp.Get(), err
	}

	rest := scan.Scanner{Within: []keys.Range{r}, KeysOnly: keysOnly}
scan:
	for {
		rest.Revision = 0
		for kv, err := range rest.Keys(ctx, get) {
			if errors.Is(err, rpctypes.ErrCompacted) {
				continue scan
			}
			if err != nil {
				return err
			}
			if err := f(kv); err != nil {
				return err
			}
			rest.From = string(kv.Key) + "\x00"
		}
		return nil
	}
}
