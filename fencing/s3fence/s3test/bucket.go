// Package s3test provides an in-memory bucket for testing code that uses package s3fence, and the
// tests that any other bucket must pass before it can hold fences.
//
// Like s3fence, this package is not stable in 0.1: any release may change it.
package s3test

import (
	"bytes"
	"context"
	"crypto/md5"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/fencelock/fencelock/fencing/s3fence"
)

// Bucket is an s3fence.Bucket that honors conditions as Amazon S3 does: an object that is
// rewritten with its old content gets its old ETag again. The zero Bucket is empty and ready to
// use. It is safe for concurrent use.
type Bucket struct {
	mu      sync.Mutex
	objects map[string][]byte
}

var _ s3fence.Bucket = (*Bucket)(nil)

// Get returns an object and its ETag, or fs.ErrNotExist.
func (b *Bucket) Get(ctx context.Context, key string) (data []byte, etag string, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	object, found := b.objects[key]
	if ctx.Err() != nil {
		return nil, "", context.Cause(ctx)
	}
	if !found {
		return nil, "", fmt.Errorf("get %s: %w", key, fs.ErrNotExist)
	}
	return bytes.Clone(object), tag(object), nil
}

// Put writes an object if it still has the given ETag or, if etag is empty, if it does not exist.
// Otherwise it returns s3fence.ErrPrecondition.
func (b *Bucket) Put(ctx context.Context, key string, data []byte, etag string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if object, found := b.objects[key]; (found && etag != tag(object)) || (!found && etag != "") {
		return fmt.Errorf("put %s: %w", key, s3fence.ErrPrecondition)
	}

	if b.objects == nil {
		b.objects = map[string][]byte{}
	}
	b.objects[key] = bytes.Clone(data)
	return nil
}

// Delete removes an object, if it is there.
func (b *Bucket) Delete(ctx context.Context, key string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	delete(b.objects, key)
	return nil
}

// List returns the keys that begin with prefix, in order.
func (b *Bucket) List(ctx context.Context, prefix string) ([]string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	var keys []string
	for key := range b.objects {
		if strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys, nil
}

func tag(object []byte) string { return fmt.Sprintf("%q", fmt.Sprintf("%x", md5.Sum(object))) }
