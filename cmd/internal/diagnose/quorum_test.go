package diagnose

import (
	"strings"
	"testing"
)

// An unreachable member is never assumed to be available.
func TestTolerance(t *testing.T) {
	for voters, want := range map[Voters]string{
		{All: 1, Available: 1}:             "Losing it would stop the cluster.",
		{All: 2, Available: 2}:             "Losing either would stop the cluster.",
		{All: 3, Available: 3}:             "can tolerate losing 1 of them.",
		{All: 3, Available: 2}:             "Losing one more would stop the cluster.",
		{All: 3, Available: 2, Unknown: 1}: "Assume that losing one more would stop the cluster.",
		{All: 3, Available: 1, Unknown: 2}: "confirmed as working from here. Assume that losing one more would stop the cluster.",
		{All: 4, Available: 3}:             "Losing one more would stop the cluster.",
		{All: 5, Available: 4, Unknown: 1}: "can tolerate losing 1 more.",
	} {
		if got := voters.Tolerance(); !strings.HasSuffix(got, want) {
			t.Errorf("%+v: got %q, want it to end in %q", voters, got, want)
		}
	}
}
