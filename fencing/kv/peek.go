package kv

import (
	"cmp"
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// Peek reads one record without a token, and does not change the fence. Use it for
// display only: the lock's holder may change the record at any time, so a write must not
// depend on it.
func Peek(ctx context.Context, etcd *clientv3.Client, guard, key string, cfg Config) (Record, error) {
	if err := keys.CheckKey(key); err != nil {
		return Record{}, err
	}
	place, found, err := peek(ctx, etcd, guard, cfg, func(r records) clientv3.Op { return r.get(key) })
	if err != nil {
		return Record{}, err
	}
	return place.one(key, found), nil
}

// PeekList reads the records whose keys begin with prefix, as [Peek] does.
func PeekList(ctx context.Context, etcd *clientv3.Client, guard, prefix string, cfg Config) ([]Record, error) {
	if err := keys.CheckKeyPrefix(prefix); err != nil {
		return nil, err
	}
	place, found, err := peek(ctx, etcd, guard, cfg, func(r records) clientv3.Op { return r.list(prefix) })
	return place.all(found), err
}

func peek(ctx context.Context, etcd *clientv3.Client, guard string, cfg Config, op func(records) clientv3.Op) (place records, found []*mvccpb.KeyValue, err error) {
	space, err := keys.NewSpace(cfg.Namespace)
	if err = cmp.Or(keys.CheckName(guard), err); err != nil {
		return records{}, nil, err
	}
	place, cfg = records{prefix: space.Records(guard)}, cfg.withDefaults()
	ctx, cancel := outcome.WithTimeout(ctx, cfg.Timeout)
	defer cancel()
	resp, err := outcome.Ask(ctx, cfg.Members, func(ctx context.Context) (clientv3.OpResponse, error) { return etcd.Do(ctx, op(place)) })
	if err != nil {
		return place, nil, outcome.ReadError(ctx, fmt.Sprintf("peek at records of %q", guard), err, etcd.Endpoints())
	}
	return place, resp.Get().Kvs, nil
}
