package main

import (
	"context"
	"time"

	"github.com/fencelock/fencelock/test/chaos/traffic"
)

// service is a running lock service and its usual client.
type service struct {
	name      string
	dial      dialer
	endpoints []string
}

// dialer connects a client. The locks have the given TTL.
type dialer func(ctx context.Context, endpoints []string, ttl time.Duration) (conn, error)

// conn is one client of a service.
type conn struct {
	lock   func(ctx context.Context, name string) (traffic.Lock, error)
	close  func()
	update func(ctx context.Context, name string) error // reads and writes a lock's record; nil: with lock and unlock
}

// use takes and releases a lock, and reads and writes its record if update is set.
func (c conn) use(ctx context.Context, name string, update bool) error {
	if update && c.update != nil {
		return c.update(ctx, name)
	}
	l, err := c.lock(ctx, name)
	if err == nil && update {
		if _, err = l.Record.Load(ctx); err == nil {
			err = l.Record.Save(ctx, value())
		}
	}
	if err != nil {
		return err
	}
	return l.Unlock(ctx)
}

// defaultTTL is the TTL of the other services' locks when no holder pauses.
const defaultTTL = 15 * time.Second

func value() []byte { return make([]byte, 100) }
