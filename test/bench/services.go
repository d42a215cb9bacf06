package main

import (
	"context"
	"time"

	"github.com/fencelock/fencelock/test/chaos/traffic"
)

// service is a running lock service and its usual client.
type service struct {
	name string
	dial dialer
	at   []string
}

// dialer connects a client. The locks have the given TTL.
type dialer func(ctx context.Context, at []string, ttl time.Duration) (caller, error)

// caller is one client of a service.
type caller struct {
	lock   func(ctx context.Context, name string) (traffic.Lock, error)
	close  func()
	update func(ctx context.Context, name string) error // reads and writes a lock's record; nil: under the lock, without a fence
}

// use takes and releases a lock, and reads and writes its record if update is set.
func (c caller) use(ctx context.Context, name string, update bool) error {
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

const (
	prefix     = "fencelock-bench/" // of the names of all locks in other services
	defaultTTL = 15 * time.Second   // TTL of the other services' locks when no holder pauses
)

func value() []byte { return make([]byte, 100) }
