package kvstore

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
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
		h.scanAt(ctx, Handles{h}.request(op).Op, admitted.Revision, prefix, after)(yield)
	}
}

// scanAt is like [KV.Scan], at a revision that the fence has admitted.
func (h *KV) scanAt(ctx context.Context, op string, revision int64, prefix, after string) iter.Seq2[kv.Record, error] {
	return func(yield func(kv.Record, error) bool) {
		r := scan.Scanner{Prefix: h.records.prefix + prefix, Revision: revision}
		switch {
		case after != "" && strings.HasPrefix(after, prefix):
			r.From = h.records.prefix + after + "\x00"
		case after > prefix:
			return
		}

		for found, err := range readPages(ctx, h.core, op, &r) {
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

// readPages yields the keys that s reads, and applies the request timeout to each page. op describes the scan in errors.
func readPages(ctx context.Context, c *core.Core, op string, s *scan.Scanner) iter.Seq2[*mvccpb.KeyValue, error] {
	return s.Keys(ctx, func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
		resp, err := core.Call(ctx, c, op, func(ctx context.Context) (clientv3.OpResponse, error) { return c.Conn.Etcd.Do(ctx, page) })
		if errors.Is(err, rpctypes.ErrCompacted) {
			err = fmt.Errorf("%w; start over, and read faster, choose a longer prefix, or raise the members' --retention", err)
		}
		return resp.Get(), err
	})
}
