package upkeep

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// Usage is what a group of keys takes in the store, without history.
type Usage struct {
	// Name is the name of one lock or, if it ends in "/", a prefix of names. If Outside is
	// set, it is the beginning of keys that are not in the namespace.
	Name    string
	Outside bool

	Keys, Records int64
	Bytes         int64 // of keys and values
}

// Measure returns the usage of the locks and semaphores whose names begin with prefix, grouped
// by the names up to the next slash, the largest group first. With an empty prefix, it covers
// the whole store. It reads each key and value once.
func Measure(ctx context.Context, etcd *clientv3.Client, space keys.Space, prefix string) ([]Usage, error) {
	ranges := space.Ranges(prefix)
	if prefix == "" {
		ranges = []keys.Range{{From: "\x00", To: "\x00"}} // etcd's notation for all keys
	}
	groups := map[Usage]Usage{} // by Name and Outside
	for _, r := range ranges {
		err := scan(ctx, etcd, r, func(kv *mvccpb.KeyValue) error {
			parsed := space.Parse(string(kv.Key))
			id := groupOf(parsed, string(kv.Key), prefix)
			group := cmp.Or(groups[id], id)
			group.Keys++
			group.Bytes += int64(len(kv.Key) + len(kv.Value))
			if parsed.Type == keys.RecordKey {
				group.Records++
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

// groupOf returns the Name and Outside of a key's group. A key that fencelock has not written
// counts for the prefix whose user can write it.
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

// scan calls f for the keys in r, in order. It uses etcd's RangeStream, which sizes its pages
// by bytes; Range would count the rest of r for each page, in quadratic time. If a compaction
// ends the stream, scan goes on at the current revision.
func scan(ctx context.Context, etcd *clientv3.Client, r keys.Range, f func(*mvccpb.KeyValue) error, opts ...clientv3.OpOption) error {
	for {
		err := stream(ctx, etcd, r, opts, func(kv *mvccpb.KeyValue) error {
			r.From = string(kv.Key) + "\x00"
			return f(kv)
		})
		if !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
	}
}

// stream reads one RangeStream. It waits at most askWait for each page.
func stream(caller context.Context, etcd *clientv3.Client, r keys.Range, opts []clientv3.OpOption, f func(*mvccpb.KeyValue) error) error {
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	silence := time.AfterFunc(askWait, cancel)
	defer silence.Stop()
	failed := func(err error) error {
		if ctx.Err() != nil {
			err = context.DeadlineExceeded // unless the caller's context has ended, which ReadError looks at first
		}
		return outcome.ReadError(caller, "read keys", err, etcd.Endpoints())
	}
	pages, err := etcd.GetStream(ctx, r.From, append(opts, clientv3.WithRange(r.To))...)
	if err != nil {
		return failed(err)
	}
	defer func() {
		cancel()
		for range pages { // the goroutine of etcd's client ends only after its last send
		}
	}()
	for page := range pages {
		silence.Stop()
		if err := page.Err(); err != nil {
			return failed(err)
		}
		for _, kv := range page.Kvs {
			if err := f(kv); err != nil {
				return err
			}
		}
		silence.Reset(askWait)
	}
	return nil
}
