package cli

import (
	"io"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
)

// Only the commands that collect a list collect garbage more often, and never against the user's own setting.
func TestListsSaveMemory(t *testing.T) {
	t.Parallel()
	saves := func(args string, env ...string) (saved bool) {
		Main(t.Context(), app.Process{
			Args:   append(strings.Fields(args), "--config", ""), // fails before it connects
			Env:    env,
			Stdout: io.Discard,
			Stderr: io.Discard,
			SetGCPercent: func(int) int {
				saved = true
				return 0
			},
		})
		return saved
	}

	for args, want := range map[string]bool{
		"locks": true, "jobs": true, "history": true, "inspect a": true, "semaphore a": true, "server": false, "lock a": false,
	} {
		if got := saves(args); got != want {
			t.Errorf("%s: saves memory: %v, want %v", args, got, want)
		}
		if saves(args, "GOGC=off") {
			t.Errorf("%s: saves memory in spite of GOGC", args)
		}
	}
}
