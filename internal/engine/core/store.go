package core

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// backend sends the requests of the fenced store. It implements [kvstore.Backend].
type backend struct{ core *Core }

func (b backend) Read(ctx context.Context, req kvstore.Request) (kvstore.Response, error) {
	c := b.core
	return b.send(ctx, req, func(ctx context.Context, op string, txn conn.Txn) (*clientv3.TxnResponse, error) {
		ctx, cancel := c.Conn.WithTimeout(ctx)
		defer cancel()
		if err := c.Pending.Wait(ctx, req.Locks...); err != nil {
			return nil, fmt.Errorf("%w; an earlier write is still under way", c.Conn.ReadError(ctx, op, err))
		}
		return c.Conn.Read(ctx, op, txn)
	})
}

func (b backend) Write(ctx context.Context, req kvstore.Request) (kvstore.Response, error) {
	return b.send(ctx, req, b.core.Conn.Write)
}

func (b backend) send(ctx context.Context, req kvstore.Request,
	send func(context.Context, string, conn.Txn) (*clientv3.TxnResponse, error)) (kvstore.Response, error) {
	resp, err := WhileOpen(ctx, b.core, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return send(ctx, req.Op, conn.Txn{If: req.If, Then: req.Then, Else: req.Else})
	})
	if err != nil {
		return kvstore.Response{}, err
	}
	return kvstore.Response{Succeeded: resp.Succeeded, Revision: resp.Header.Revision, Results: resp.Responses}, nil
}

func (b backend) FirstChange(ctx context.Context, prefix string, after int64) ([]*mvccpb.KeyValue, error) {
	return b.core.Conn.FirstChange(ctx, prefix, after)
}

func (b backend) DeletedAt(ctx context.Context, key string, after int64) (int64, error) {
	return b.core.Conn.DeletedAt(ctx, key, after)
}
