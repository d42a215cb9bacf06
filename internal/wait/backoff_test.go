package wait

import (
	"testing"
	"time"
)

func TestBackoffStartsOverAfterAReset(t *testing.T) {
	b := Backoff{Min: time.Second, Max: 8 * time.Second}
	for resets := range 3 {
		for i, seconds := range []int{1, 2, 4, 8, 8, 8} {
			want := time.Duration(seconds) * time.Second
			if got := b.Next(); got < want/2 || got > want*3/2 {
				t.Errorf("pause %d after %d resets: got %v, want %v to %v", i, resets, got, want/2, want*3/2)
			}
		}
		b.Reset()
	}
}
