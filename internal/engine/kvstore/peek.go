package kvstore

import (
	"cmp"
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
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
	req := request{Op: fmt.Sprintf("peek at records of %q", lock), Locks: []string{lock}, Then: []clientv3.Op{get}}
	resp, err := sendRead(ctx, c, req)
	if err != nil {
		return nil, err
	}
	return resp.found(0), nil
}
