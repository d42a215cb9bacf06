package queue

import (
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/kvstore"
)

// Scan yields the sorted queue of each lock that has claims and whose name begins with prefix, behind
// the lock after unless that is empty. It reads them all at one revision, and returns that.
func Scan(ctx context.Context, c *conn.Conn, space keys.Space, prefix, after string,
	yield func(claims []keys.Claim, revision int64) bool) (revision int64, _ error) {
	r := kvstore.Scanner{Prefix: space.Locks(prefix), Within: space.LockRanges(prefix)}
	if after != "" {
		from := clientv3.GetPrefixRangeEnd(space.Queue(after))
		switch {
		case strings.HasPrefix(from, r.Prefix):
			r.From = from
		case from > r.Prefix:
			return 0, nil
		}
	}
	var claims []keys.Claim // of the lock being read: they are next to each other
	for found, err := range r.Keys(ctx, c.Get) {
		if err != nil {
			return 0, err
		}
		lock, ok := space.LockOf(string(found.Key))
		if !ok {
			continue
		}
		if len(claims) > 0 && claims[0].Lock != lock {
			keys.Sort(claims)
			if !yield(claims, r.Revision) {
				return r.Revision, nil
			}
			claims = nil
		}
		claims = append(claims, DecodeAbridged(lock, found))
	}
	if len(claims) > 0 {
		keys.Sort(claims)
		yield(claims, r.Revision)
	}
	return r.Revision, nil
}

// DecodeAbridged decodes a claim for those who only look at it; see [keys.ClaimValue.Abridged].
func DecodeAbridged(lock string, found *mvccpb.KeyValue) keys.Claim {
	c := Decode(lock, found)
	c.ClaimValue = c.Abridged()
	return c
}
