package kv

import (
	"context"
	"iter"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
	"github.com/fencelock/fencelock/fencing/kv/scan"
)

// Scan yields the records that [KV.List] would return, but reads them page by page. If after
// is not empty, it yields only those with a greater key. If it fails, it yields an error and
// stops. Config.Timeout applies to each page.
func (kv *KV) Scan(ctx context.Context, prefix, after string) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		if err := keys.CheckKeyPrefix(prefix); err != nil {
			yield(Record{}, err)
			return
		}
		// The fence admits this read at one revision, and all pages are read at that one.
		doing := name("list", prefix)
		admitted, err := kv.run(ctx, request{doing: doing})
		if err != nil {
			yield(Record{}, err)
			return
		}
		r := scan.Scanner{Prefix: kv.records.prefix + prefix, Revision: admitted.revision}
		switch {
		case after != "" && strings.HasPrefix(after, prefix):
			r.From = kv.records.prefix + after + "\x00"
		case after > prefix:
			return
		}
		get := func(ctx context.Context, op clientv3.Op) (*clientv3.GetResponse, error) {
			ctx, cancel := outcome.WithTimeout(ctx, kv.config.Timeout)
			defer cancel()
			resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (clientv3.OpResponse, error) {
				return kv.etcd.Do(ctx, op)
			})
			if err != nil {
				return nil, outcome.ReadError(ctx, doing, err, kv.etcd.Endpoints())
			}
			return resp.Get(), nil
		}
		for found, err := range r.Keys(ctx, get) {
			if err != nil {
				yield(Record{}, err)
				return
			}
			if !yield(kv.records.all([]*mvccpb.KeyValue{found})[0], nil) {
				return
			}
		}
	}
}
