package job

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// A stray space around a list, a range or a step must not shift the fields.
func TestSpaceInAFieldIsRefusedOrHarmless(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	field := func() string {
		low := 1 + r.IntN(2)
		forms := []string{"*", "*/2", fmt.Sprint(low), fmt.Sprintf("%d,5", low), fmt.Sprintf("%d-5", low), fmt.Sprintf("%d-6/2,3", low)}
		return forms[r.IntN(len(forms))]
	}

	for range 300 {
		text := fmt.Sprint(field(), " ", field(), " * ", field(), " ", field())
		want := require.Must(NewSchedule(0, text, time.UTC))(t)
		for i := range len(text) + 1 {
			spaced := text[:i] + []string{" ", "\t", "\u00a0"}[r.IntN(3)] + text[i:]
			if got, err := NewSchedule(0, spaced, time.UTC); !errors.Is(err, ErrInvalidTick) && got.String() != want.String() {
				t.Fatalf("%q: got %v, want an error or %v", spaced, got, want)
			}
		}
	}
}
