package kvstore

import (
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// RecordName identifies a record. Its lock and key must be valid.
type RecordName struct{ Lock, Key string }

// PeekMany is like [Peek], for as many records and locks as one update can change. The names must be sorted by lock and key.
// It returns a record for each name, and the locks that somebody holds or waits for.
func PeekMany(ctx context.Context, c *core.Core, names []RecordName) (records []kv.Record, claimed []string, err error) {
	var locks []string
	var queues []clientv3.Op
	for _, group := range groupByLock(names) {
		locks = append(locks, group[0].Lock)
		queues = append(queues, clientv3.OpGet(c.Space.Queue(group[0].Lock), clientv3.WithPrefix(), clientv3.WithCountOnly()))
	}

	found, err := readMany(c.Space, names, func(gets ...clientv3.Op) (sessiontxn.Result, error) {
		resp, err := sendRead(ctx, c, sessiontxn.Request{Op: "peek at records", Locks: locks, Then: slices.Concat(gets, queues)})
		if err != nil {
			return sessiontxn.Result{}, err
		}

		claimed = nil
		for i, queue := range resp.Responses[len(gets):] {
			if queue.GetResponseRange().GetCount() > 0 {
				claimed = append(claimed, locks[i])
			}
		}
		return resp, nil
	})
	if err != nil {
		return nil, nil, err
	}

	for _, name := range names {
		stored := found[c.Space.Record(name.Lock, name.Key)]
		records = append(records, kv.Record{
			Key: name.Key, Value: stored.GetValue(), Revision: stored.GetModRevision(), Found: stored != nil,
		})
	}
	return records, claimed, nil
}

// Prefetch reads up to [kv.MaxChanges] records together, so that [Tx.Get] needs no request for them. ctx must be the context
// of an update's function. The names must be sorted by lock and key, and their locks must be among the update's.
func Prefetch(ctx context.Context, names []RecordName) error {
	txs := ctx.Value(updateKey{}).(*Txs)
	space := txs.core.Space
	found, err := readMany(space, names, txs.read)
	if err != nil {
		return err
	}

	txs.mu.Lock()
	defer txs.mu.Unlock()
	for _, name := range names {
		txs.all[slices.Index(txs.locks, name.Lock)].fetched[name.Key] = found[space.Record(name.Lock, name.Key)]
	}
	return nil
}

// readMany returns the named records that exist, and perhaps others, by their keys in etcd.
//
// A range costs a member much less than its keys one by one, so it reads each lock's records from the first name to the last.
// If other records in between take up the range's limit, it asks for that lock's names singly in a second request.
func readMany(space keys.Space, names []RecordName,
	read func(...clientv3.Op) (sessiontxn.Result, error),
) (map[string]*mvccpb.KeyValue, error) {
	found := map[string]*mvccpb.KeyValue{}
	collect := func(gets []clientv3.Op) (sessiontxn.Result, error) {
		resp, err := read(gets...)
		if err != nil {
			return sessiontxn.Result{}, err
		}
		for i := range gets {
			for _, stored := range resp.Found(i) {
				found[string(stored.Key)] = stored
			}
		}
		return resp, nil
	}

	groups := groupByLock(names)
	var ranges []clientv3.Op
	for _, group := range groups {
		first, last := group[0], group[len(group)-1]
		get := clientv3.OpGet(space.Record(first.Lock, first.Key))
		if len(group) > 1 {
			end := space.Record(last.Lock, last.Key) + "\x00"
			get = clientv3.OpGet(space.Record(first.Lock, first.Key), clientv3.WithRange(end), clientv3.WithLimit(int64(len(group))))
		}
		ranges = append(ranges, get)
	}
	resp, err := collect(ranges)
	if err != nil {
		return nil, err
	}

	var singles []clientv3.Op
	for i, group := range groups {
		if resp.Responses[i].GetResponseRange().GetMore() {
			for _, name := range group {
				delete(found, space.Record(name.Lock, name.Key))
				singles = append(singles, clientv3.OpGet(space.Record(name.Lock, name.Key)))
			}
		}
	}
	if len(singles) > 0 {
		_, err = collect(singles)
	}
	return found, err
}

// groupByLock splits sorted names into those of each lock.
func groupByLock(names []RecordName) (groups [][]RecordName) {
	start := 0
	for i, name := range names {
		if i+1 == len(names) || names[i+1].Lock != name.Lock {
			groups = append(groups, names[start:i+1])
			start = i + 1
		}
	}
	return groups
}
