package monitor

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A failed count leaves the latest good one in place, with its true age, and does not stop later counts.
func TestFailedCountKeepsTheLatestOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		counts := 0
		c := NewCounter(func(context.Context) (Stats, error) {
			counts++
			if counts == 3 {
				return Stats{}, errors.New("the revision has been compacted")
			}
			return Stats{Held: counts}, nil
		})
		go c.Run(t.Context())

		for i, want := range []struct {
			held int
			age  time.Duration
		}{{1, 0}, {2, 0}, {2, pause}, {4, 0}} {
			got, err := c.current()
			if age := time.Since(got.At); err != nil || got.Held != want.held || age != want.age {
				t.Errorf("scrape %d: got count %d, %v old, and %v, want count %d, %v old", i+1, got.Held, age, err, want.held, want.age)
			}
			time.Sleep(pause)
		}
	})
}
