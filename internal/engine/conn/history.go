package conn

import (
	"cmp"
	"context"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// historyTimeout limits a search in the store's history.
const historyTimeout = 2 * time.Second

// FirstChange searches the history for the first transaction after the given revision that changed keys with
// this prefix. It returns the keys that the transaction put, sorted, or none if it only deleted keys. It
// returns an error if there has been no change yet, or if the history does not go back far enough.
func (c *Conn) FirstChange(ctx context.Context, prefix string, after int64) ([]*mvccpb.KeyValue, error) {
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()

	for r := range c.Etcd.Watch(c.Outgoing(ctx), prefix, clientv3.WithPrefix(), clientv3.WithRev(after+1)) {
		if err := r.Err(); err != nil {
			// sim:reached history: a watch finds it compacted; if r.CompactRevision != 0
			return nil, err
		}

		var put []*mvccpb.KeyValue
		for _, e := range r.Events {
			if e.Type == clientv3.EventTypePut && e.Kv.ModRevision == r.Events[0].Kv.ModRevision {
				put = append(put, e.Kv)
			}
		}
		if len(r.Events) > 0 {
			slices.SortFunc(put, func(a, b *mvccpb.KeyValue) int { return slices.Compare(a.Key, b.Key) })
			return put, nil
		}
	}
	return nil, cmp.Or(ctx.Err(), ErrWatchClosed)
}

// DeletedAt returns the revision at which a key was first deleted after the given revision. Its errors are
// those of [Conn.FirstChange].
func (c *Conn) DeletedAt(ctx context.Context, key string, after int64) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()

	for r := range c.Etcd.Watch(c.Stream(ctx), key, clientv3.WithRev(after+1), clientv3.WithFilterPut()) {
		if err := r.Err(); err != nil {
			return 0, err
		}
		if len(r.Events) > 0 {
			return r.Events[0].Kv.ModRevision, nil
		}
	}
	return 0, cmp.Or(ctx.Err(), ErrWatchClosed)
}
