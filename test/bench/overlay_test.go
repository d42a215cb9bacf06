package main

import "testing"

// The benchmark's other tests run only before a release, long after a change to the product has broken the overlay.
func TestOverlayFitsTheSource(t *testing.T) {
	if err := try(func() { newOverlay() }); err != nil {
		t.Fatal(err)
	}
}
