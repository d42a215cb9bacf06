package console

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// maxListedKeys is how many of a lock's first keys its page can list. They have no sizes, so one request reads them all.
const maxListedKeys = 200

// listMoreKeys adds the keys that follow those in the table, with the viewer's own credentials.
func (c *Console) listMoreKeys(ctx context.Context, table *recordTable, l lock, shown []record) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	prefix := c.space.Records(l.Name)
	list := clientv3.OpGet(prefix, clientv3.WithKeysOnly(), clientv3.WithPrefix(), clientv3.WithLimit(maxListedKeys))
	resp, err := c.core.Conn.Read(ctx, "read records", conn.Txn{Then: []clientv3.Op{list}})
	if err != nil {
		return err
	}

	listed := resp.Responses[0].GetResponseRange()
	table.KeysCut = listed.More
	for _, found := range listed.Kvs {
		key := cut(found.Key[len(prefix):], maxKeptKeyBytes)
		if key != keys.RunKey && !slices.ContainsFunc(shown, func(r record) bool { return r.key == key }) {
			table.MoreKeys = append(table.MoreKeys, listedRow(l, record{key: key}))
		}
	}
	return nil
}
