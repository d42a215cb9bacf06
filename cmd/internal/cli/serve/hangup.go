package serve

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"go.uber.org/zap"
)

// hangupHelp is part of the help of each command that calls catchHangups.
const hangupHelp = `Certificates are reloaded automatically, and SIGHUP stops the command only if it was
started from a terminal without nohup.`

// hangups receives SIGHUP, which has two meanings. A terminal that closes sends it to end its processes, and operators
// send it to make a daemon reload its certificates. So it stops a command that was started from a terminal, unless it
// was ignored on entry, as under nohup. Any other command keeps running.
type hangups struct {
	signals      chan os.Signal
	stopsCommand bool
}

// catchHangups keeps SIGHUP from killing the process. A command calls it first, and calls handle once it has a logger.
// A signal that arrives in between waits until then.
//
// The signal stays caught until the process exits. A closing terminal can cause one from the shell and another from the
// kernel, and the second must not cut the shutdown short.
func catchHangups() hangups {
	h := hangups{
		signals:      make(chan os.Signal, 1),
		stopsCommand: hasTerminal() && !signal.Ignored(syscall.SIGHUP),
	}
	signal.Notify(h.signals, syscall.SIGHUP)
	return h
}

// hasTerminal reports whether the process has a controlling terminal. It is too late to ask when SIGHUP arrives, because
// a terminal that has been closed no longer counts.
func hasTerminal() bool {
	terminal, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	_ = terminal.Close()
	return true
}

// handle logs each SIGHUP until stop is called. It returns a context that ends with ctx, or at a SIGHUP that stops the command.
func (h hangups) handle(ctx context.Context, log *zap.Logger) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var handling sync.WaitGroup
	handling.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-h.signals:
			}

			if h.stopsCommand {
				log.Warn("stopping on SIGHUP, because this process was started from a terminal; " +
					"certificates are reloaded automatically, and need no signal")
				cancel()
				return
			}
			log.Warn("ignoring SIGHUP: certificates are reloaded automatically, and other settings need a restart")
		}
	})

	return ctx, func() {
		cancel()
		handling.Wait()
	}
}
