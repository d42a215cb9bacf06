package main

import (
	"slices"
	"time"
)

// inTurn runs both operations while more returns true, at least once. Each of them comes
// first in every other pair, so that a machine that slows down slows both. It returns the
// median duration of each.
func inTurn(more func() bool, plain, fenced func() error) (plainTook, fencedTook time.Duration, err error) {
	var took [2][]time.Duration
	for i := 0; i == 0 || more(); i++ {
		for j := range 2 {
			which := (i + j) % 2
			start := time.Now()
			if err := []func() error{plain, fenced}[which](); err != nil {
				return 0, 0, err
			}
			took[which] = append(took[which], time.Since(start))
		}
	}
	for i := range took {
		slices.Sort(took[i])
	}
	return took[0][len(took[0])/2], took[1][len(took[1])/2], nil
}
