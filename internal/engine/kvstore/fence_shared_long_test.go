//go:build long

package kvstore_test

import (
	"context"
	"sync"
	"testing"
)

// Many shared holders come, read and leave at the same time.
func TestManySharedReaders(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	writer := s.lock()
	mustPut(t, writer.owned, "k", "1")
	writer.end()

	const readers, reads = 64, 30
	var reading sync.WaitGroup
	for range readers {
		reading.Go(func() {
			c := s.share()
			r := c.reader
			for range reads {
				if got, err := r.Get(context.Background(), "k"); err != nil || string(got.Value) != "1" {
					t.Errorf("token %v reads %q, %v, want 1", c.token, got.Value, err)
					return
				}
			}
			c.end()
		})
	}
	reading.Wait()
}
