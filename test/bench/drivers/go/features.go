package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"iter"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
)

// call holds the arguments of a feature.
type call struct {
	client *client.Client
	prefix string
	name   string // of the caller's lock, which is under the prefix
	size   int
}

// features holds the work other than transfers. The other drivers use the same names for those that their clients offer.
var features = map[string]func(context.Context, call) error{
	// These take a lock or a permit, and release it.
	"pair": func(ctx context.Context, c call) error { return release(ctx)(c.client.Lock(ctx, c.name)) },
	"shared": func(ctx context.Context, c call) error {
		return release(ctx)(c.client.AcquireShared(ctx, c.name, client.Options{}))
	},
	"permit": func(ctx context.Context, c call) error { // the size is the limit
		return release(ctx)(c.client.Semaphore(c.name, c.size).Acquire(ctx, client.Options{}))
	},
	"pool": func(ctx context.Context, c call) error { // the size is the number of locks
		var pool recipe.Pool
		for i := range c.size {
			pool.Names = append(pool.Names, fmt.Sprint(c.name, "/", i))
		}
		return release(ctx)(recipe.LockAny(ctx, c.client, pool))
	},

	"job":       runNewJob,
	"elect":     leadOnce,
	"partition": takePartitions,

	// These use the record k, under the lock.
	"get": func(ctx context.Context, c call) error { // the size is the number of reads
		return c.client.Do(ctx, c.name, func(ctx context.Context, l *client.Lock) error {
			for range c.size {
				if _, err := l.KV().Get(ctx, "k"); err != nil {
					return err
				}
			}
			return nil
		})
	},
	"put": func(ctx context.Context, c call) error { // reads, and then writes as many bytes as the size says
		return c.client.Do(ctx, c.name, func(ctx context.Context, l *client.Lock) error {
			if _, err := l.KV().Get(ctx, "k"); err != nil {
				return err
			}
			_, err := l.KV().Put(ctx, "k", make([]byte, c.size))
			return err
		})
	},

	"scan": func(ctx context.Context, c call) error {
		return c.client.Do(ctx, c.name, func(ctx context.Context, l *client.Lock) error { return drain(l.KV().Scan(ctx, "", "")) })
	},
	"peek": func(ctx context.Context, c call) error {
		_, err := c.client.Peek(ctx, c.name, "k")
		return err
	},
	"peekAll": func(ctx context.Context, c call) error { return drain(c.client.PeekAll(ctx, c.prefix)) },
	"list":    func(ctx context.Context, c call) error { return drain(c.client.List(ctx, c.prefix)) },
}

type held interface {
	Unlock(ctx context.Context) error
}

// release returns a function that takes the results of an acquisition, and unlocks.
func release(ctx context.Context) func(held, error) error {
	return func(h held, err error) error {
		if err != nil {
			return err
		}
		return h.Unlock(ctx)
	}
}

func drain[T any](all iter.Seq2[T, error]) error {
	for _, err := range all {
		if err != nil {
			return err
		}
	}
	return nil
}

func runNewJob(ctx context.Context, c call) error {
	job := recipe.Job{Name: c.name + "/" + rand.Text(), Every: time.Hour}
	_, err := recipe.Once(ctx, c.client, job, func(context.Context, *client.Lock, time.Time) error { return nil })
	return err
}

// leadOnce becomes the leader, and resigns.
func leadOnce(ctx context.Context, c call) error {
	term, resign := context.WithCancel(ctx)
	defer resign()
	err := recipe.Lead(term, c.client, recipe.Election{Name: c.name}, func(context.Context, *client.Lock) error {
		resign()
		return nil
	})
	if term.Err() != nil {
		return nil
	}
	return err
}

// takePartitions joins a new group, takes as many partitions as the size says, and leaves.
func takePartitions(ctx context.Context, c call) error {
	working, leave := context.WithCancel(ctx)
	defer leave()

	var taken atomic.Int64
	group := recipe.Group{Name: c.name + "/" + rand.Text(), Partitions: c.size}
	err := recipe.Partition(working, c.client, group, func(ctx context.Context, _ *client.Lock, _ int) error {
		if taken.Add(1) == int64(c.size) {
			leave()
		}
		<-ctx.Done()
		return nil
	})
	if working.Err() != nil {
		return nil
	}
	return err
}
