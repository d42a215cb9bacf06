package client

import (
	"slices"
	"testing"
)

func TestOnlyFreedClaimNumbersAreReused(t *testing.T) {
	var numbers claimNumbers
	got := []int{numbers.take("a"), numbers.take("a"), numbers.take("a")}

	numbers.free("a", 0)
	got = append(got, numbers.take("a"), numbers.take("a"))
	if want := []int{0, 1, 2, 0, 3}; !slices.Equal(got, want) {
		t.Errorf("got the numbers %v, want %v", got, want)
	}
}
