package app

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/secure/cleartext"
)

// These are the exit codes of all commands. Package locks defines more for "lock".
const (
	ExitOK        = 0
	ExitFailure   = 1 // no cluster, no quorum, an input or output error, an interruption
	ExitUsage     = 2 // invalid flags, arguments, names, tokens or settings; nothing was sent
	ExitRefused   = 3 // stale, not held, not issued, or wrong guard: nothing was read or written
	ExitNotFound  = 4 // the requested object does not exist
	ExitUncertain = 5 // a write got no answer: it may have been applied, or may still be
)

// FailureCodeAnnotation is the key of a command annotation. Its value is the exit code for all of
// the command's errors other than an ExitError, including usage errors.
const FailureCodeAnnotation = "fencelock/failure"

// ExitError is an error with its own exit code. If Err is nil, nothing is printed.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string {
	if e.Err == nil {
		return "exit code " + strconv.Itoa(e.Code)
	}
	return e.Err.Error()
}

func (e *ExitError) Unwrap() error { return e.Err }

// UsageError is a mistake in the command line or the configuration. Hint says where to
// read more.
type UsageError struct {
	Err  error
	Hint string
}

func (e *UsageError) Error() string {
	if e.Hint == "" {
		return e.Err.Error()
	}
	return e.Err.Error() + "; " + e.Hint
}

func (e *UsageError) Unwrap() error { return e.Err }

// Usagef returns a UsageError that names cmd and points to its help.
func Usagef(cmd *cobra.Command, format string, args ...any) error {
	return &UsageError{
		Err:  WithCommand(cmd, fmt.Errorf(format, args...)),
		Hint: fmt.Sprintf("see %q", cmd.CommandPath()+" --help"),
	}
}

// ErrNotFound means that what a command asked for does not exist.
var ErrNotFound = errors.New("not found")

// ExitCode returns the exit code for an error returned by cmd.
func ExitCode(cmd *cobra.Command, err error) int {
	var exit *ExitError
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &exit):
		return exit.Code
	}

	if failure, ok := cmd.Annotations[FailureCodeAnnotation]; ok {
		code, _ := strconv.Atoi(failure) // always a number
		return code
	}
	return exitCodeOf(err)
}

// exitCodeOf checks for an unknown outcome first, whatever else the error wraps.
func exitCodeOf(err error) int {
	var usage *UsageError
	switch {
	case errors.Is(err, fencing.ErrUncertain):
		return ExitUncertain
	case IsAny(err, fencing.ErrStale, fencing.ErrNotHeld, fencing.ErrNotIssued, fencing.ErrWrongGuard):
		return ExitRefused
	case errors.As(err, &usage), IsAny(err, fencing.ErrInvalidName, fencing.ErrMalformed, fencing.ErrMissing, cleartext.ErrRefused):
		return ExitUsage
	case IsAny(err, ErrNotFound, admin.ErrNotFound):
		return ExitNotFound
	}
	return ExitFailure
}

// IsAny reports whether err matches one of the targets.
func IsAny(err error, targets ...error) bool {
	for _, target := range targets {
		if errors.Is(err, target) {
			return true
		}
	}
	return false
}

// Finish prints the error of a command, if any, and flushes the logs.
func (a *App) Finish(ctx context.Context, err error) {
	var exit *ExitError
	silent := errors.As(err, &exit) && exit.Err == nil
	if err != nil && !silent {
		a.Note(strings.Split(err.Error(), "\n")...)
	}
	a.Note(a.explainSilence(ctx, err)...)

	if a.Logs != nil {
		_ = a.Logs.Flush() // there is nowhere to report a failure
	}
}
