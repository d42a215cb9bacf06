package s3fence_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing/s3fence"
	"github.com/fencelock/fencelock/fencing/s3fence/s3test"
)

func TestConformance(t *testing.T) {
	t.Parallel()
	s3test.Run(t, func(testing.TB) s3fence.Bucket { return &s3test.Bucket{} })
}

func TestConformanceBehindABadProxy(t *testing.T) {
	t.Parallel()
	s3test.Run(t, func(testing.TB) s3fence.Bucket { return &proxy{Bucket: &s3test.Bucket{}} })
}

// proxy loses answers, repeats puts that were answered, and keeps duplicates that it
// delivers much later.
type proxy struct {
	s3fence.Bucket

	mu   sync.Mutex
	kept []func()
}

func (p *proxy) Put(ctx context.Context, key string, data []byte, etag string) error {
	put := func() error { return p.Bucket.Put(ctx, key, data, etag) }
	if rand.IntN(3) == 0 {
		p.deliver()
	}
	switch n := rand.IntN(1000); {
	case n < 2:
		p.keep(put)
		return errors.New("the request is on its way")
	case n < 50:
		_ = put()
		return errors.New("the answer was lost")
	case n < 250:
		_ = put()
		return put()
	default:
		p.keep(put)
		return put()
	}
}

func (p *proxy) keep(put func() error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.kept = append(p.kept, func() { _ = put() })
}

// deliver delivers one of the kept duplicates.
func (p *proxy) deliver() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.kept) > 0 {
		p.kept[rand.IntN(len(p.kept))]()
	}
}
