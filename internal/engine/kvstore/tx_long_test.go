//go:build long

package kvstore_test

import (
	"errors"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing/kv"
)

func TestGoroutinesOfOneHolderCountInOneRecord(t *testing.T) {
	t.Parallel()
	for kind, handleOf := range handles() {
		t.Run(kind, func(t *testing.T) {
			s := newStore(t, 1)
			handle := handleOf(s, s.client)

			var counters sync.WaitGroup
			for range 4 {
				counters.Go(func() {
					for range 50 {
						// On a slow machine, one goroutine can lose to the others until Update gives up. It has written nothing then.
						err := kv.ErrConflict
						for errors.Is(err, kv.ErrConflict) {
							err = handle.Update(t.Context(), appendTo("k", "+"))
						}
						if err != nil {
							t.Error(err)
						}
					}
				})
			}
			counters.Wait()

			if got := len(s.value("k")); got != 200 {
				t.Errorf("counted %d, want 200", got)
			}
		})
	}
}
