//go:build !linux && !darwin

package supervisor

import (
	"errors"
	"fmt"
	"os"
	"runtime"
)

// Supported returns an error, because commands cannot be run under a lock on this system.
func Supported() error {
	return fmt.Errorf(`run a command under a lock on %s: %w; use Linux or macOS, a client library, or "fencelock acquire"`,
		runtime.GOOS, errors.ErrUnsupported)
}

// Forwarded returns the signals that end the wait for a lock.
func Forwarded() []os.Signal { return []os.Signal{os.Interrupt} }

// Resolve returns the error of Supported.
func Resolve([]string, string) (Command, error) { return Command{}, Supported() }

// Run returns the error of Supported.
func Run(Config) (Result, error) { return Result{}, Supported() }

// Raise does nothing, because the exit code is all that a caller can see on this system.
func (Interrupt) Raise() {}

// Launcher returns the error of Supported.
func Launcher([]string) error { return Supported() }

// Reaper returns the error of Supported.
func Reaper([]string) error { return Supported() }
