//go:build system && linux

package supervisor_test

import (
	"strconv"
	"testing"

	"github.com/fencelock/fencelock/internal/test/skip"
)

func TestSurvivorIsReportedAsRoot(t *testing.T) {
	skip.UnlessRoot(t, "starts a process as another user")
	_, other := startMember(t)
	script := `setpriv --reuid=65534 sh -c 'echo $$; exec sleep 100 2>&-' & wait`
	p := startProcess(t, other.endpoint, append([]string{"setpriv", "--bounding-set=-kill", "--inh-caps=-kill"}, shell(script)...)...)
	survivor := p.pids(1)[0]
	other.breakLock("x")
	p.awaitExit(123, "could not be killed", strconv.Itoa(survivor)+` "sleep"`)
}
