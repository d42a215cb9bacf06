package cli

import (
	"io"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
)

// Only the commands that collect a list limit their memory, and never against the user's own setting.
func TestListsSaveMemory(t *testing.T) {
	t.Parallel()
	limits := func(args string, env ...string) (limited bool) {
		Main(t.Context(), app.Process{
			Args:   append(strings.Fields(args), "--config", ""), // fails before it connects
			Env:    env,
			Stdout: io.Discard,
			Stderr: io.Discard,
			SetMemoryLimit: func(int64) int64 {
				limited = true
				return 0
			},
		})
		return limited
	}

	for args, want := range map[string]bool{
		"locks": true, "jobs": true, "history": true, "inspect a": true, "semaphore a": true, "server": false, "lock a": false,
	} {
		if got := limits(args); got != want {
			t.Errorf("%s: got a limit: %v, want %v", args, got, want)
		}
		if limits(args, "GOMEMLIMIT=off") {
			t.Errorf("%s: got a limit in spite of GOMEMLIMIT", args)
		}
	}
}
