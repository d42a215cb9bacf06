package servers

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { Main(m) }

// Other tests use shared memory too, so this one looks only at what its own server has.
func TestKilledPostgresLeavesNoSharedMemory(t *testing.T) {
	s := StartPostgres(t)
	for start := range 2 {
		if start > 0 {
			s.Start(t)
		}
		pid := s.process.cmd.Process.Pid

		// The fifth column is the process that has created the segment.
		segment := regexp.MustCompile(fmt.Sprintf(`(?m)^ *(\S+ +){4}%d `, pid))
		hasSegment := func() bool { return segment.MatchString(require.File(t, "/proc/sysvipc/shm")) }
		if !hasSegment() {
			t.Fatal("got no System V segment of the running server, want one")
		}
		if maps := require.File(t, fmt.Sprintf("/proc/%d/maps", pid)); strings.Contains(maps, "/dev/shm/") {
			t.Errorf("got these mappings, want none in /dev/shm:\n%s", maps)
		}

		s.Kill(t)
		require.Eventually(t, time.Minute, 10*time.Millisecond, "the segment is gone", func() bool { return !hasSegment() })
	}
}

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
