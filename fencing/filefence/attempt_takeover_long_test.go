//go:build long && unix

package filefence_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/filefence"
)

// Holders constantly take over from each other. Tokens rise, and each holder uses two Files, as if it
// ran in two processes. Every acknowledged line appears exactly once, in token order.
func TestEverybodyTakesOver(t *testing.T) {
	t.Parallel()
	for round := range 40 {
		path := filepath.Join(t.TempDir(), "report")
		var wait sync.WaitGroup
		var mu sync.Mutex
		acknowledged := map[string]bool{}

		for token := range fencing.Token(6) {
			for who := range 2 {
				f := newFile(t, filefence.Config{Path: path})
				f.SetTakeoverDelay(time.Duration(rand.IntN(3)) * time.Millisecond)
				wait.Go(func() {
					<-time.After(time.Duration(token) * 3 * time.Millisecond)
					for i := range 5 {
						line := fmt.Sprintf("%d.%d.%d\n", token+1, who, i)
						if err := f.Append(context.Background(), seq(token+1), []byte(line)); errors.Is(err, fencing.ErrStale) {
							return
						} else if err != nil {
							t.Errorf("%s: %v", line, err)
							return
						}
						mu.Lock()
						acknowledged[line] = true
						mu.Unlock()
					}
				})
			}
		}
		wait.Wait()

		wantAcknowledgedLines(t, path, acknowledged)
		if t.Failed() {
			t.Fatalf("in round %d", round)
		}
	}
}

func wantAcknowledgedLines(t *testing.T, path string, acknowledged map[string]bool) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	last := byte('0')
	for line := range strings.Lines(string(text)) {
		if !acknowledged[line] {
			t.Errorf("%q was refused, or is there twice", line)
		}
		if line[0] < last {
			t.Errorf("%q follows a higher token", line)
		}
		last = line[0]
		delete(acknowledged, line)
	}
	for line := range acknowledged {
		t.Errorf("%q was acknowledged, and is lost", line)
	}

	if t.Failed() {
		t.Logf("the file:\n%s", text)
	}
}
