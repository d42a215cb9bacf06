package s3fence_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/s3fence"
	"github.com/fencelock/fencelock/fencing/s3fence/s3test"
)

// directoryBucket lists only prefixes that end in a slash, as Amazon's directory buckets do.
type directoryBucket struct{ s3fence.Bucket }

func (d directoryBucket) List(ctx context.Context, prefix string) ([]string, error) {
	if !strings.HasSuffix(prefix, "/") {
		return nil, errors.New("400: the prefix must end in a slash")
	}
	return d.Bucket.List(ctx, prefix)
}

func TestDirectoryBucket(t *testing.T) {
	bucket := directoryBucket{&lossy{}}
	l := newLarge(t, bucket)
	write(t, l, 1, "a")
	write(t, l, 2, "b")
	wantError(t, "clean up", l.Clean(t.Context()), nil)
	wantLeft(t, "after two writes", bucket, "2 b")
}

// noUploads refuses every upload once it is full.
type noUploads struct {
	s3test.Bucket
	full bool
}

func (n *noUploads) Put(ctx context.Context, name string, data []byte, etag string) error {
	if n.full && strings.HasPrefix(name, folder) {
		return errCut
	}
	return n.Bucket.Put(ctx, name, data, etag)
}

func TestEarlierDataIsNotTakenForAFailedUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bucket := &noUploads{}
		l := newLarge(t, bucket)
		write(t, l, 1, "a")

		bucket.full = true
		wantError(t, "the second write", l.Write(t.Context(), holder(1), []byte("b")), fencing.ErrUnavailable)
		wantData(t, l, 1, "a")
	})
}

// throttled takes one write a second to each key, as Cloudflare R2 does.
type throttled struct {
	s3test.Bucket
	strict bool // refused puts count too

	mu   sync.Mutex
	last map[string]time.Time
}

func (b *throttled) Put(ctx context.Context, name string, data []byte, etag string) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	err := errors.New("429: too many requests")
	if time.Since(b.last[name]) >= time.Second {
		err = b.Bucket.Put(ctx, name, data, etag)
	}
	if err == nil || b.strict {
		b.last[name] = time.Now()
	}
	return err
}

func TestOneWriteASecond(t *testing.T) {
	for _, strict := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			bucket := &throttled{strict: strict, last: map[string]time.Time{}}
			o := newObject(t, bucket)
			wantError(t, "advance", o.Advance(t.Context(), holder(1)), nil)
			write(t, o, 1, "a")
			write(t, o, 1, "b")
			wantData(t, newObject(t, bucket), 2, "b")
			wantError(t, "a late write", o.Write(t.Context(), holder(1), nil), fencing.ErrStale)

			l := newLarge(t, bucket)
			write(t, l, 3, "c")
			wantData(t, l, 4, "c")
		})
	}
}

func TestCheckWithOneWriteASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wantError(t, "check", s3fence.Check(t.Context(), "probe", &throttled{last: map[string]time.Time{}}), nil)
	})
}
