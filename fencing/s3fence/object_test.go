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
	_, err := newObject(t, bucket).Read(t.Context(), holder(2))
	wantError(t, "a read", err, s3fence.ErrUnmarked)
	wantError(t, "a write", newObject(t, bucket).Write(t.Context(), holder(2), nil), s3fence.ErrUnmarked)

	adopting, err := s3fence.New(s3fence.Config{Store: bucket, Key: key, Guard: guard, Adopt: true})
	if err != nil {
		t.Fatal(err)
	}
	wantData(t, adopting, 2, "old")
	wantData(t, newObject(t, bucket), 2, "old")
	wantError(t, "an older holder", newObject(t, bucket).Write(t.Context(), holder(1), nil), fencing.ErrStale)

	_, etag, err := bucket.Get(t.Context(), key)
	if err != nil {
		t.Fatal(err)
	}
	if err := bucket.Put(t.Context(), key, []byte("past the fence"), etag); err != nil {
		t.Fatal(err)
	}
	wantError(t, "after a write past the fence", newObject(t, bucket).Write(t.Context(), holder(3), nil), s3fence.ErrUnmarked)
}

func TestDeletedObject(t *testing.T) {
	o := newObject(t, &s3test.Bucket{})
	_, err := o.Read(t.Context(), holder(1))
	wantError(t, "a read of nothing", err, fs.ErrNotExist)
	wantError(t, "a delete of nothing", o.Delete(t.Context(), holder(1)), fs.ErrNotExist)

	write(t, o, 1, "")
	wantData(t, o, 1, "")

	wantError(t, "a delete", o.Delete(t.Context(), holder(1)), nil)
	_, err = o.Read(t.Context(), holder(1))
	wantError(t, "a read after it", err, fs.ErrNotExist)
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
		o := newObject(t, w)
		w.onPut = func(put func() error) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			wantError(t, "the second", o.Advance(ctx, holder(1)), context.DeadlineExceeded)
			return put()
		}
		write(t, o, 1, "a")
	})
}

// Each operation costs a fixed number of requests for the object's key.
func TestRequests(t *testing.T) {
	w := &wire{}
	gets := 0
	w.onGet = func(name string) {
		if name == key {
			gets++
		}
	}
	o := newObject(t, w)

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
			wantError(t, "a read that is refused", o.Advance(t.Context(), holder(1)), fencing.ErrStale)
			return nil
		}, 1, 0},
	} {
		gets, w.puts = 0, 0
		if err := c.operation(); err != nil || gets != c.gets || w.puts != c.puts {
			t.Errorf("%s: %d GET, %d PUT, %v; want %d and %d", c.name, gets, w.puts, err, c.gets, c.puts)
		}
	}
}

// A holder notices a delete even if it uses a new Object for each operation. The same key in another bucket is a different object.
func TestLossIsNoticedAcrossObjects(t *testing.T) {
	bucket := &s3test.Bucket{}
	write(t, newObject(t, bucket), 1, "a")
	write(t, newObject(t, &s3test.Bucket{}), 1, "elsewhere")
	wantData(t, newObject(t, bucket), 1, "a")
	wantError(t, "a delete past the fence", bucket.Delete(t.Context(), key), nil)
	wantError(t, "the next write", newObject(t, bucket).Write(t.Context(), holder(1), nil), fencing.ErrFenceLost)
}

// A new Object notices a loss within the limit that the package comment gives. An Object that is kept open notices it
// no matter how many other Stores are in use.
func TestLossIsNoticedAmongManyStores(t *testing.T) {
	for _, c := range []struct {
		others int
		reopen bool
	}{{99, true}, {1000, false}} {
		bucket := &s3test.Bucket{}
		o := newObject(t, bucket)
		write(t, o, 1, "a")

		for range c.others {
			newObject(t, &s3test.Bucket{})
		}
		if c.reopen {
			o = newObject(t, bucket)
		}

		wantError(t, "a delete past the fence", bucket.Delete(t.Context(), key), nil)
		wantError(t, "the next write", o.Write(t.Context(), holder(1), nil), fencing.ErrFenceLost)
	}
}

// A Store that is in regular use is never forgotten, however many others come and go.
func TestLossIsNoticedInABusyStore(t *testing.T) {
	bucket := &s3test.Bucket{}
	write(t, newObject(t, bucket), 1, "a")
	for range 300 {
		newObject(t, &s3test.Bucket{})
		newObject(t, bucket)
	}

	wantError(t, "a delete past the fence", bucket.Delete(t.Context(), key), nil)
	wantError(t, "the next write", newObject(t, bucket).Write(t.Context(), holder(1), nil), fencing.ErrFenceLost)
}
