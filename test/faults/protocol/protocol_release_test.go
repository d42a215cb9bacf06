//go:build release

package protocol

import "testing"

// With more holders and requests, the search takes half a minute.
func TestLargerModels(t *testing.T) {
	spin(t, "sessiontxn.pml", "errors: 0", "-DREQUESTS=8", "-run", "-O2")
	spin(t, "fence.pml", "errors: 0", "-DHOLDERS=3", "-DROUNDS=1", "-run", "-O2")
	spin(t, "fence.pml", "errors: 0", "-DROUNDS=3", "-run", "-O2")
	spin(t, "fence.pml", "errors: 0", "-DLOCKS=2", "-run", "-O2")
}
