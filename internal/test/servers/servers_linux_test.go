package servers

import (
	"fmt"
	"regexp"
	"strings"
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
