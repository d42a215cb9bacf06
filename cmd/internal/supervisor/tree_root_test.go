//go:build system && linux

package supervisor_test

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/skip"
)

func TestProcOfAnotherNamespaceAsRoot(t *testing.T) {
	skip.UnlessRoot(t, "creates PID namespaces")
	_, other := startMember(t)
	unshare := func(line string) *process {
		return startProcess(t, other.endpoint, strings.Fields("unshare --pid --fork --kill-child "+line)...)
	}

	// The lock is held, so a command that asked for it first would exit with 124.
	other.lock("held")
	unshare("fencelock lock --try held -- true").awaitExit(125, "another PID namespace", "--mount-proc")
	unshare("fencelock once --try --every 1h held -- true").awaitExit(125, "another PID namespace")
	const hidden = "mount -t tmpfs none /proc && exec fencelock lock --try held -- true"
	startProcess(t, other.endpoint, "unshare", "--mount", "sh", "-c", hidden).awaitExit(125, "/proc does not list")

	// A container has its own /proc, and without a command there are no processes to find.
	unshare("--mount-proc fencelock lock free -- true").awaitExit(0, "")
	unshare("fencelock lock --try held").awaitExit(124, "held")
}
