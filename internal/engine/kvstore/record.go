package kvstore

import (
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// records builds requests for the records of one lock, and decodes their results.
type records struct{ prefix string }

func (r records) get(key string) clientv3.Op { return clientv3.OpGet(r.prefix + key) }

func (r records) list(prefix string) clientv3.Op {
	return clientv3.OpGet(r.prefix+prefix, clientv3.WithPrefix())
}

func (r records) put(key string, value []byte) clientv3.Op {
	return clientv3.OpPut(r.prefix+key, string(value))
}

func (r records) delete(key string) clientv3.Op { return clientv3.OpDelete(r.prefix + key) }

func (r records) apply(c Change) clientv3.Op {
	if c.Delete {
		return r.delete(c.Key)
	}
	return r.put(c.Key, c.Value)
}

// one returns the record for key, given the result of reading that key.
func (r records) one(key string, found []*mvccpb.KeyValue) kv.Record {
	if len(found) == 0 {
		return kv.Record{Key: key}
	}
	return kv.Record{Key: key, Value: found[0].Value, Revision: found[0].ModRevision, Found: true}
}

// all returns the records that a list found, omitting the record of a job's last run. Otherwise a program
// that deletes everything it lists would let old ticks run again.
func (r records) all(found []*mvccpb.KeyValue) []kv.Record {
	list := make([]kv.Record, 0, len(found))
	for _, stored := range found {
		key := strings.TrimPrefix(string(stored.Key), r.prefix)
		if key != keys.RunKey {
			list = append(list, r.one(key, []*mvccpb.KeyValue{stored}))
		}
	}
	return list
}

// CheckKeyPrefix returns nil if prefix is a valid key prefix. The empty prefix matches all keys.
func CheckKeyPrefix(prefix string) error {
	if prefix == "" {
		return nil
	}
	return fencing.CheckKey(prefix)
}

// CheckNewKey returns nil if a program may put a record under key. The key of a job's last run is refused, because no
// listing or export would show the record. It can still be read and deleted.
func CheckNewKey(key string) error {
	if key == keys.RunKey {
		return fmt.Errorf("%w: the key %q is where a scheduled job keeps its last run; choose another key", fencing.ErrInvalidName, key)
	}
	return fencing.CheckKey(key)
}
