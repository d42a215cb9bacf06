package keys

import (
	"slices"
	"testing"
)

// Roles that allow the same locks do not show them twice.
func TestOutermost(t *testing.T) {
	got := Outermost([]string{"orders/eu/", "bills/", "orders/", "orders/", "orders2/"})
	if want := []string{"bills/", "orders/", "orders2/"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
