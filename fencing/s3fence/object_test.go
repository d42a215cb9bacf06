package s3fence_test

import (
	"context"
	"io/fs"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/s3fence"
	"github.com/fencelock/fencelock/fencing/s3fence/s3test"
)

func TestAdopt(t *testing.T) {
	bucket := &s3test.Bucket{}
	if err := bucket.Put(t.Context(), key, []byte("old"), ""); err != nil {
		t.Fatal(err)
	}
	_, err := open(t, bucket).Read(t.Context(), holder(2))
	mustBe(t, "a read", err, s3fence.ErrUnmarked)
	mustBe(t, "a write", open(t, bucket).Write(t.Context(), holder(2), nil), s3fence.ErrUnmarked)

	adopting, err := s3fence.New(s3fence.Config{Store: bucket, Key: key, Guard: guard, Adopt: true})
	if err != nil {
		t.Fatal(err)
	}
	holds(t, adopting, 2, "old")
	holds(t, open(t, bucket), 2, "old")
	mustBe(t, "an older holder", open(t, bucket).Write(t.Context(), holder(1), nil), fencing.ErrStale)

	_, etag, err := bucket.Get(t.Context(), key)
	if err != nil {
		t.Fatal(err)
	}
	if err := bucket.Put(t.Context(), key, []byte("past the fence"), etag); err != nil {
		t.Fatal(err)
	}
	mustBe(t, "after a write past the fence", open(t, bucket).Write(t.Context(), holder(3), nil), s3fence.ErrUnmarked)
}

func TestDeletedObject(t *testing.T) {
	o := open(t, &s3test.Bucket{})
	_, err := o.Read(t.Context(), holder(1))
	mustBe(t, "a read of nothing", err, fs.ErrNotExist)
	mustBe(t, "a delete of nothing", o.Delete(t.Context(), holder(1)), fs.ErrNotExist)
	write(t, o, 1, "")
	holds(t, o, 1, "")
	mustBe(t, "a delete", o.Delete(t.Context(), holder(1)), nil)
	_, err = o.Read(t.Context(), holder(1))
	mustBe(t, "a read after it", err, fs.ErrNotExist)
}

func TestConfig(t *testing.T) {
	good := s3fence.Config{Store: &s3test.Bucket{}, Key: key, Guard: guard}
	for name, spoil := range map[string]func(*s3fence.Config){
		"no store": func(c *s3fence.Config) { c.Store = nil },
		"no key":   func(c *s3fence.Config) { c.Key = "" },
		"no guard": func(c *s3fence.Config) { c.Guard = "" },
	} {
		cfg := good
		spoil(&cfg)
		if _, err := s3fence.New(cfg); err == nil {
			t.Errorf("%s: got no error", name)
		}
		if _, err := s3fence.NewLarge(cfg); err == nil {
			t.Errorf("large, %s: got no error", name)
		}
	}
	small := good
	small.Store = struct{ s3fence.Store }{good.Store}
	if _, err := s3fence.NewLarge(small); err == nil {
		t.Error("large, a store that cannot delete: got no error")
	}
	good.Adopt = true
	if _, err := s3fence.NewLarge(good); err == nil {
		t.Error("large, Adopt: got no error")
	}
}

// An operation waits for the previous one, for as long as its context allows.
func TestOneOperationAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &wire{}
		o := open(t, w)
		w.onPut = func(put func() error) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			mustBe(t, "the second", o.Advance(ctx, holder(1)), context.DeadlineExceeded)
			return put()
		}
		write(t, o, 1, "a")
	})
}

// The cost of a handle, in requests for the object's key.
func TestRequests(t *testing.T) {
	w := &wire{}
	gets := 0
	w.onGet = func(name string) {
		if name == key {
			gets++
		}
	}
	o := open(t, w)
	for _, c := range []struct {
		name       string
		operation  func() error
		gets, puts int
	}{
		{"the first write", func() error { return o.Write(t.Context(), holder(1), nil) }, 1, 1},
		{"a write", func() error { return o.Write(t.Context(), holder(1), nil) }, 1, 1},
		{"a read", func() error { return o.Advance(t.Context(), holder(1)) }, 1, 0},
		{"a read that raises the fence", func() error { return o.Advance(t.Context(), holder(2)) }, 1, 1},
		{"a read that is refused", func() error {
			mustBe(t, "a read that is refused", o.Advance(t.Context(), holder(1)), fencing.ErrStale)
			return nil
		}, 1, 0},
	} {
		gets, w.puts = 0, 0
		if err := c.operation(); err != nil || gets != c.gets || w.puts != c.puts {
			t.Errorf("%s: %d GET, %d PUT, %v; want %d and %d", c.name, gets, w.puts, err, c.gets, c.puts)
		}
	}
}

// A holder that opens the object for each operation is told of a delete, too. The same key in another bucket is another object.
func TestLossIsNoticedAcrossObjects(t *testing.T) {
	bucket := &s3test.Bucket{}
	write(t, open(t, bucket), 1, "a")
	write(t, open(t, &s3test.Bucket{}), 1, "elsewhere")
	holds(t, open(t, bucket), 1, "a")
	mustBe(t, "a delete past the fence", bucket.Delete(t.Context(), key), nil)
	mustBe(t, "the next write", open(t, bucket).Write(t.Context(), holder(1), nil), fencing.ErrFenceLost)
}

// A new Object remembers for as long as the package comment says, and one that is kept does not depend on other Stores.
func TestLossIsNoticedAmongManyStores(t *testing.T) {
	for _, c := range []struct {
		others int
		reopen bool
	}{{99, true}, {1000, false}} {
		bucket := &s3test.Bucket{}
		o := open(t, bucket)
		write(t, o, 1, "a")
		for range c.others {
			open(t, &s3test.Bucket{})
		}
		if c.reopen {
			o = open(t, bucket)
		}
		mustBe(t, "a delete past the fence", bucket.Delete(t.Context(), key), nil)
		mustBe(t, "the next write", o.Write(t.Context(), holder(1), nil), fencing.ErrFenceLost)
	}
}
