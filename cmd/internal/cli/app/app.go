// Package app provides what all commands share: the process, the configuration, a client, argument checks, and exit codes.
package app

import (
	"fmt"
	"io"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/logqueue"
)

// Process holds what the operating system provides to a command.
type Process struct {
	Args           []string // without the program's name
	Env            []string // in the format of os.Environ
	Stdin          io.Reader
	Stdout, Stderr io.Writer

	// RedirectLogs, if set, redirects the global loggers of libraries to a writer.
	// Commands that run a server call it once, before they use those libraries.
	RedirectLogs func(io.Writer)

	// SetGCPercent, if set, is [runtime/debug.SetGCPercent]. Tests leave it nil, because their commands share a process.
	SetGCPercent func(percent int) int

	// NoHedging keeps a command's clients from sending duplicates of slow requests. Only tests set it.
	NoHedging bool
}

// App is the state of one invocation of the command line.
type App struct {
	Process
	ConfigFile string          // the value of --config
	Cluster    *config.Client  // the cluster to probe if a command gets no answer; set by LoadConfig
	Logs       *logqueue.Queue // buffers writes to Stderr; nil unless QueueStderr was called

	stdinFor string // see TakeStdin

	// BeforeExit, if a command sets it, is called after the last message has been printed. It may end the process.
	BeforeExit func()

	probed bool // the user has been told why no endpoint answers
}

// QueueStderr puts a queue in front of standard error, so that a server keeps running, and can stop, when
// nobody reads it or its reader has exited. It returns the underlying writer, for loggers that use a.Logs themselves.
func (a *App) QueueStderr() io.Writer {
	signal.Ignore(syscall.SIGPIPE)
	direct := a.Stderr
	a.Logs = new(logqueue.Queue)
	a.Stderr = a.Logs.Writer(direct)
	if a.RedirectLogs != nil {
		a.RedirectLogs(a.Stderr)
	}
	return direct
}

// SaveMemory is for commands that collect a list, to sort or align it. It lets the heap outgrow the list by 25% instead
// of 100%. A soft memory limit would cost short lists less, but keep the garbage collector busy once a list exceeds it.
func (a *App) SaveMemory() {
	if a.SetGCPercent != nil && a.Getenv("GOGC") == "" {
		a.SetGCPercent(25)
	}
}

// Getenv returns an environment variable, or "" if it is not set.
func (a *App) Getenv(name string) string {
	for _, entry := range slices.Backward(a.Env) { // the last one counts, as in exec.Cmd
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value
		}
	}
	return ""
}

// LoadConfig reads the settings for cmd, and warns of misspelled variables. Its errors are usage errors.
func (a *App) LoadConfig(cmd *cobra.Command) (config.Config, error) {
	first := a.Cluster == nil
	cfg, err := a.LoadConfigQuietly(cmd)
	if err == nil && first {
		for _, warning := range a.VariableWarnings(cfg) {
			a.Note("warning: " + warning)
		}
	}
	return cfg, err
}

// LoadConfigQuietly is LoadConfig for a server, which writes [App.VariableWarnings] to its log.
func (a *App) LoadConfigQuietly(cmd *cobra.Command) (config.Config, error) {
	if a.ConfigFile == "" && cmd.Flags().Changed("config") {
		return config.Config{}, Usagef(cmd, "--config: the file name is empty")
	}

	from := config.Sources{Flags: cmd.Flags(), Env: a.Env, File: a.ConfigFile}
	if a.ConfigFile == input.Stdin {
		var err error
		if from.Stdin, err = a.TakeStdin("--config"); err != nil {
			return config.Config{}, err
		}
	}

	cfg, err := RunCancelable(cmd.Context(), func() (config.Config, error) { return config.Load(from) })
	switch {
	case err != nil && cmd.Context().Err() != nil:
		return config.Config{}, fmt.Errorf("read the configuration: %w", err)
	case err != nil:
		return config.Config{}, &UsageError{Err: err}
	}

	if cfg.Client.JWTFile == input.StdinDevice {
		if _, err := a.TakeStdin("--jwt-file"); err != nil {
			return config.Config{}, err
		}
	}

	a.Cluster = &cfg.Client
	return cfg, nil
}
