package client

import (
	"slices"
	"testing"
)

func TestOnlyFreedSlotsAreReused(t *testing.T) {
	var s slots
	got := []int{s.take("a"), s.take("a"), s.take("a")}

	s.free("a", 0)
	got = append(got, s.take("a"), s.take("a"))
	if want := []int{0, 1, 2, 0, 3}; !slices.Equal(got, want) {
		t.Errorf("got the slots %v, want %v", got, want)
	}
}
