package kvstore

import (
	"context"
	"iter"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/scan"
)

// Scan yields the records that [KV.List] would return, but reads them page by page. If after
// is not empty, it yields only those with a greater key. If it fails, it yields an error and
// stops. The request timeout applies to each page.
func (kv *KV) Scan(ctx context.Context, prefix, after string) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		if err := CheckKeyPrefix(prefix); err != nil {
			yield(Record{}, err)
			return
		}
		// The fence admits this read at some revision, and all pages are then read at that revision.
		op := describe("list", prefix)
		admitted, err := kv.read(ctx, op)
		if err != nil {
			yield(Record{}, err)
			return
		}
		r := scan.Scanner{Prefix: kv.records.prefix + prefix, Revision: admitted.Revision}
		switch {
		case after != "" && strings.HasPrefix(after, prefix):
			r.From = kv.records.prefix + after + "\x00"
		case after > prefix:
			return
		}
		get := func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
			resp, err := sendRead(ctx, kv.core, kv.request(op, page))
			if err != nil {
				return nil, err
			}
			return (*clientv3.GetResponse)(resp.Results[0].GetResponseRange()), nil
		}
		for found, err := range r.Keys(ctx, get) {
			if err != nil {
				yield(Record{}, err)
				return
			}
			if listed := kv.records.all([]*mvccpb.KeyValue{found}); len(listed) > 0 && !yield(listed[0], nil) {
				return
			}
		}
	}
}
