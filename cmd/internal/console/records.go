package console

import (
	"cmp"
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	shownRecords    = 10
	shownValueBytes = 1024

	maxKeptKeyBytes = 2 * fencing.MaxKey // other tools can write keys that are far longer than a valid one
	maxRecordLists  = 100                // the maximum number of locks whose records a cache holds

	// etcd reports the size of a value only by sending it, and counts all keys in a range regardless of the limit.
	// So a list is reused for long enough to stay below these rates, or for maxAge if that is shorter.
	valueBytesPerSecond  = 512 << 10
	countedKeysPerSecond = 10_000
)

// record describes a record in the fenced key-value store.
type record struct {
	key      string // at most maxKeptKeyBytes
	revision int64
	size     int    // the size of the value in bytes
	value    string // at most shownValueBytes; empty unless the viewer has asked for this record
}

// recordList holds the first records that a query has found. Viewers may share it, so its records never change.
type recordList struct {
	records []record // sorted by key
	total   int      // the number of records that match the query
	expires time.Time
	cost    costMeter // of repeating the query
}

// recordsFor returns the first records of a lock, without their values. If the viewer has asked for the value of a
// key, it also reads that record into v.revealed.
func (c *Console) recordsFor(v *viewer, name, key string) (recordList, error) {
	ctx, cancel := context.WithTimeout(v.Context(), requestTimeout)
	defer cancel()

	// Another viewer may have filled the cache, and this viewer may have lost the permission since the last rendering.
	if err := c.core.Conn.CheckRead(ctx, keys.PrefixRange(c.space.Records(name))); err != nil {
		return recordList{}, err
	}

	if key != "" {
		revealed, err := c.refreshRecords(ctx, name, key, v.revealed)
		if err != nil {
			return recordList{}, err
		}
		v.revealed = revealed
	}
	return c.cacheFor(v.prefixes).getRecords(ctx, name)
}

// getRecords returns the first records of a lock, after refreshing them with the credentials in ctx if they have expired.
func (c *cache) getRecords(ctx context.Context, name string) (recordList, error) {
	select {
	case c.recordsBusy <- struct{}{}:
		defer func() { <-c.recordsBusy }()
	case <-ctx.Done():
		return recordList{}, ctx.Err()
	}

	previous, known := c.records[name]
	list, err := c.console.refreshRecords(ctx, name, "", previous)
	if err != nil {
		return recordList{}, err
	}

	if !known && len(c.records) >= maxRecordLists {
		clear(c.records)
	}
	c.records[name] = list
	return list, nil
}

// refreshRecords returns the previous result of a query if it has not expired, and otherwise repeats the query. If key is
// empty, it lists the lock's first records and drops their values. Otherwise it lists only that record, with its value,
// or else the record that the key names without the spaces around it.
// Like "fencelock kv list", it leaves out the record of a job's last run.
func (c *Console) refreshRecords(ctx context.Context, name, key string, previous recordList) (recordList, error) {
	start := time.Now()
	if start.Before(previous.expires) {
		return previous, nil
	}

	// List the keys first, so that a value is read only if it has changed.
	prefix, run := c.space.Records(name), c.space.Record(name, keys.RunKey)
	query := []clientv3.Op{
		clientv3.OpGet(prefix+key, clientv3.WithKeysOnly()),
		clientv3.OpGet(prefix+cmp.Or(diagnose.Trim(key), key), clientv3.WithKeysOnly()),
	}
	if key == "" {
		query = []clientv3.Op{
			clientv3.OpGet(prefix, clientv3.WithKeysOnly(), clientv3.WithPrefix(), clientv3.WithLimit(shownRecords+1)),
			clientv3.OpGet(run, clientv3.WithCountOnly()),
		}
	}
	resp, err := c.core.Conn.Read(ctx, "read records", conn.Txn{Then: query})
	if err != nil {
		return recordList{}, err
	}
	listed := resp.Responses[0].GetResponseRange()
	if key != "" && listed.Count == 0 {
		listed = resp.Responses[1].GetResponseRange()
	}
	list := recordList{total: int(listed.Count), cost: previous.cost}
	if key == "" {
		list.total -= int(resp.Responses[1].GetResponseRange().Count)
	}

	bytesRead := 0
	for _, found := range listed.Kvs {
		if string(found.Key) == run || len(list.records) == shownRecords {
			continue
		}

		r := record{key: cut(found.Key[len(prefix):], maxKeptKeyBytes), revision: found.ModRevision}
		unchanged := func(old record) bool { return old.key == r.key && old.revision == r.revision }
		if i := slices.IndexFunc(previous.records, unchanged); i >= 0 {
			list.records = append(list.records, previous.records[i])
			continue
		}

		read := clientv3.OpGet(string(found.Key), clientv3.WithRev(resp.Header.Revision))
		stored, err := c.core.Conn.Read(ctx, "read records", conn.Txn{Then: []clientv3.Op{read}})
		if err != nil {
			return recordList{}, err
		}
		for _, found := range stored.Responses[0].GetResponseRange().Kvs {
			r.size = len(found.Value)
			if key != "" {
				r.value = cut(found.Value, shownValueBytes)
			}
		}
		bytesRead += r.size
		list.records = append(list.records, r)
	}

	load := time.Duration(bytesRead/valueBytesPerSecond+list.total/countedKeysPerSecond) * time.Second
	age := max(cacheAge(list.cost.measure(time.Since(start))), min(load, maxAge))
	list.expires = time.Now().Add(age)
	return list, nil
}
