//go:build long && linux

package supervisor

import (
	"io"
	"os"
	"os/exec"
	"os/signal"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fencelock/fencelock/internal/test/require"
)

// When a paused process continues, all its threads wake at once. The one that takes the signal may then be the last to run.
func TestPendingSignalIsNotOvertaken(t *testing.T) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGTERM)
	defer signal.Stop(signals)

	sender := exec.Command("sh", "-c", `while read line; do kill -STOP $PPID; kill -TERM $PPID; echo; kill -CONT $PPID; done`)
	send, err := sender.StdinPipe()
	require.NoError(t, err)
	sent, err := sender.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, sender.Start())

	const rounds = 1000
	late := 0
	for range rounds {
		require.NoError(t, require.ErrOf(io.WriteString(send, "\n")))
		require.NoError(t, require.ErrOf(sent.Read(make([]byte, 1))))

		awaitPendingSignals()
		if len(signals) == 0 {
			late++
		}
		<-signals
	}

	send.Close()
	require.NoError(t, sender.Wait())
	if late > 0 {
		t.Errorf("%d of %d signals arrived after the wait, want none", late, rounds)
	}
}
