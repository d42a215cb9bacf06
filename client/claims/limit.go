package claims

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// ErrLimit means that a semaphore's limit is not the one that the caller expects.
var ErrLimit = errors.New("its limit")

// AgreeOnLimit returns the limit of a semaphore. The first caller sets it. Later ones must pass
// the same limit, or 0, unless it was changed for everybody.
func AgreeOnLimit(ctx context.Context, etcd *clientv3.Client, members *outcome.Members, space keys.Space, name string, limit int) (int, error) {
	key, set := space.Limit(name), space.LimitSet(name)
	var first []clientv3.Op
	if limit > 0 {
		first = append(first, clientv3.OpPut(key, strconv.Itoa(limit)), clientv3.OpPut(space.LimitAuto(name), ""))
	}
	resp, err := outcome.Ask(ctx, members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return etcd.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).Then(first...).Else(clientv3.OpGet(key), clientv3.OpGet(set)).Commit()
	})
	if err != nil || resp.Succeeded {
		return limit, err
	}
	now, err := keys.ParseLimit(resp.Responses[0].GetResponseRange().Kvs[0].Value)
	switch {
	case err != nil:
		return 0, err
	case limit > 0 && now != limit && resp.Responses[1].GetResponseRange().Count == 0:
		return 0, fmt.Errorf("%w is %d, not %d: all users must pass the same limit; SetSemaphoreLimit changes it for everyone", ErrLimit, now, limit)
	}
	return now, nil
}
