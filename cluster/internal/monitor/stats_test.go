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

// A count that outlasts its scrape serves later ones. The long pause after it does not apply to the next count.
func TestRestAfterASlowCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slow = 2 * scrapeWait
		counts := 0
		c := NewCounter(func(context.Context) (Stats, error) {
			counts++
			if counts == 2 {
				time.Sleep(slow)
			}
			return Stats{Held: counts}, nil
		})
		go c.Run(t.Context())

		for i, scrape := range []struct {
			after time.Duration
			want  int
		}{{0, 1}, {pause, 1}, {2 * pause, 2}, {rest * slow, 3}, {pause / 2, 3}, {pause / 2, 4}} {
			time.Sleep(scrape.after)
			if got, err := c.current(); err != nil || got.Held != scrape.want {
				t.Errorf("scrape %d: got count %d and %v, want count %d", i+1, got.Held, err, scrape.want)
			}
		}
	})
}
