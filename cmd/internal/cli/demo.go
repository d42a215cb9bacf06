package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/demo"
)

// demoWorker is the name of demo's hidden subcommand.
const demoWorker = "worker"

func newDemoCommand(a *app.App) *cobra.Command {
	var html string
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Show how a pause loses an update, and how a fence prevents it",
		Long: `Show how a pause loses an update, and how a fence prevents it.

The demo starts a three-member cluster in this process, on free ports of 127.0.0.1. Two
workers, A and B, each add money to an account. Just before A writes, it is paused with
SIGSTOP until its lock has expired and B has acquired it.

The demo runs each of the following cases twice. The first time, the balance is in a file
that is protected only by the lock. The second time, it is behind the lock's fence.

  late-writer   A writes after B has written
  crossing      A writes between B's read and B's write

The demo takes about ten seconds and leaves no files behind. The exit code is 0 if an
update is lost without the fence and none is lost with it, and 1 otherwise.`,
		Example: `  fencelock demo
  fencelock demo --html demo.html`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error { return runDemo(a, cmd, html) }),
	}

	cmd.Flags().Var(&app.PathValue{To: &html}, "html", "save a diagram of the runs as a self-contained HTML page in `FILE`")
	cmd.AddCommand(newDemoWorkerCommand(a))
	return cmd
}

// newDemoWorkerCommand returns the hidden command with which the demo starts its workers.
func newDemoWorkerCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:    demoWorker,
		Short:  "Run a worker of the demo",
		Hidden: true,
		Args:   app.Args(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return demo.Work(cmd.Context(), a.Stdin, a.Stdout)
		},
	}
}

func runDemo(a *app.App, cmd *cobra.Command, html string) error {
	cfg, err := a.LoadConfig(cmd)
	if err != nil {
		return err
	}
	if cmd.Flags().Changed("html") {
		if err := checkCreatable(html); err != nil {
			return app.Usagef(cmd, "--html %s: %w", html, err)
		}
	}
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("demo: locate the fencelock executable to start the workers: %w", err)
	}

	// The demo must also remove its directory if the terminal is closed or the reader of its
	// output exits. The latter shows as a failed write. SIGPIPE cannot be used for it, because
	// it also arrives when a member writes to a client that has just exited.
	ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGHUP)
	defer stop()
	signal.Ignore(syscall.SIGPIPE)

	settings := demo.Config{Worker: []string{program, cmd.Name(), demoWorker}, Color: a.Screen(a.Stdout).Colors}
	if cfg.Output == "table" {
		settings.Text = a.Screen(a.Stdout).Wrapping(a.Stdout)
	}
	report, err := demo.Run(ctx, settings)
	if err != nil {
		return &app.ExitError{Code: app.ExitFailure, Err: fmt.Errorf("demo: %w", err)}
	}

	err = demoVerdict(a, report, cfg.Output)
	if html != "" {
		err = errors.Join(err, writePicture(a, report, html))
	}
	return err
}

// demoVerdict prints the report, unless the timeline has shown it already, and returns an
// error if a run did not end as expected.
func demoVerdict(a *app.App, report demo.Report, format string) error {
	var printErr error
	if format != "table" {
		printErr = a.Print(format, demoReport{report})
	}
	if err := report.Check(); err != nil {
		err = fmt.Errorf("demo: not every run ended as expected; please report this, with the demo's output:\n%w", err)
		return &app.ExitError{Code: app.ExitFailure, Err: errors.Join(err, printErr)}
	}
	return printErr
}

// demoReport prints nothing in table format, because the timeline ends with a table.
type demoReport struct{ demo.Report }

func (demoReport) Table(io.Writer) {}

// checkCreatable catches common mistakes in a file name, so that they are reported before the demo runs.
func checkCreatable(path string) error {
	if path == "" {
		return errors.New("the file name is empty")
	}
	if file, err := os.Stat(path); err == nil && file.IsDir() {
		return errors.New("it is a directory; name a file in it")
	}

	dir, err := os.Stat(filepath.Dir(path))
	if err == nil && !dir.IsDir() {
		return fmt.Errorf("%s is not a directory", dir.Name())
	}
	return err
}

// writePicture writes the report as an HTML page, and prints its path.
func writePicture(a *app.App, report demo.Report, path string) error {
	var page bytes.Buffer
	if err := report.WriteHTML(&page); err != nil {
		return err
	}
	if err := os.WriteFile(path, page.Bytes(), 0o644); err != nil {
		return fmt.Errorf("write the picture: %w", err)
	}

	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}
	fmt.Fprintln(a.Stderr, "The picture is in "+path)
	return nil
}
