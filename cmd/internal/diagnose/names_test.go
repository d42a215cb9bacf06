package diagnose

import (
	"cmp"
	"testing"
)

func TestCompareNames(t *testing.T) {
	sorted := []string{
		"", "9", "a", "a-1", "a/01/x", "a/01/z", "a/1", "a/1/y", "a/2", "a/10", "a/10b",
		"a/99999999999999999999", "a/100000000000000000000", "a/b", "a2", "a10",
	}
	for i, a := range sorted {
		for j, b := range sorted {
			if got, want := CompareNames(a, b), cmp.Compare(i, j); got != want {
				t.Errorf("%q and %q: got %d, want %d", a, b, got, want)
			}
		}
	}
}
