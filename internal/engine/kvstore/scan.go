package kvstore

import (
	"context"
	"iter"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/scan"
)

// Scan implements [kv.Reader].
func (h *KV) Scan(ctx context.Context, prefix, after string) iter.Seq2[kv.Record, error] {
	return func(yield func(kv.Record, error) bool) {
		if err := CheckKeyPrefix(prefix); err != nil {
			yield(kv.Record{}, err)
			return
		}

		// The fence admits this read at some revision, and all pages are then read at that revision.
		op := describe("list", prefix)
		admitted, err := Handles{h}.read(ctx, op)
		if err != nil {
			yield(kv.Record{}, err)
			return
		}

		r := scan.Scanner{Prefix: h.records.prefix + prefix, Revision: admitted.Revision}
		switch {
		case after != "" && strings.HasPrefix(after, prefix):
			r.From = h.records.prefix + after + "\x00"
		case after > prefix:
			return
		}

		get := func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
			resp, err := sendRead(ctx, h.core, Handles{h}.request(op, page))
			if err != nil {
				return nil, err
			}
			return (*clientv3.GetResponse)(resp.Results[0].GetResponseRange()), nil
		}

		for found, err := range r.Keys(ctx, get) {
			if err != nil {
				yield(kv.Record{}, err)
				return
			}
			if listed := h.records.all([]*mvccpb.KeyValue{found}); len(listed) > 0 && !yield(listed[0], nil) {
				return
			}
		}
	}
}
