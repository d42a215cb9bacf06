//go:build long

package servers

import (
	"runtime"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// A goroutine that ends while it is locked to its thread takes the thread with it, as the one in startProcess does.
// If that thread had started a program earlier, the kernel would tell the program that its parent has died.
func TestProgramSurvivesTheEndOfOtherThreads(t *testing.T) {
	s := &Server{kind: postgres, at: Place{Folder: "/"}}
	for range 50 {
		ended := make(chan error, 1)
		go func() { ended <- s.run("", "sleep", "0.02") }()

		for len(ended) == 0 {
			var thread sync.WaitGroup
			thread.Go(runtime.LockOSThread)
			thread.Wait()
		}
		require.NoError(t, <-ended)
	}
}
